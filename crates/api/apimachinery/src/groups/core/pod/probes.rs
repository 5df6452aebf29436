//! Probes, lifecycle hooks and the stop signal of a container.

use super::spec::PodContext;
use crate::checks::Union;
use crate::views::corev1::{ContainerAt, ExecActionAt, HTTPGetActionAt, LifecycleHandlerAt, ProbeAt};
use crate::{checks, names};

const TOO_MANY_HANDLERS: &str = "may not specify more than 1 handler type";

pub(super) fn lifecycle_and_probes(container: ContainerAt<'_>, pod: &PodContext<'_>) {
    let lifecycle = container.lifecycle();
    for hook in [lifecycle.post_start(), lifecycle.pre_stop()] {
        if hook.is_set() {
            lifecycle_handler(hook, pod.grace_period_s.unwrap_or(i64::MAX));
        }
    }
    let signal = lifecycle.stop_signal();
    match pod.os {
        _ if !signal.is_set() => {}
        None => signal.forbidden("may not be set for containers with empty `spec.os.name`"),
        Some("windows") => signal.one_of_even_empty(&["SIGKILL", "SIGTERM"]),
        Some("linux") => signal.one_of_even_empty(SIGNALS),
        Some(_) => {}
    }
    for (probe, is_readiness) in [
        (container.liveness_probe(), false),
        (container.readiness_probe(), true),
        (container.startup_probe(), false),
    ] {
        if !probe.is_set() {
            continue;
        }
        probe_handler(probe);
        probe.initial_delay_seconds().not_negative();
        probe.timeout_seconds().not_negative();
        probe.period_seconds().not_negative();
        probe.success_threshold().not_negative();
        probe.failure_threshold().not_negative();
        let grace = probe.termination_grace_period_seconds();
        if grace.number().is_some_and(|seconds| seconds <= 0) {
            grace.invalid("must be greater than 0");
        }
        if is_readiness {
            if grace.is_set() {
                grace.invalid("must not be set for readinessProbes");
            }
        } else if probe.success_threshold().int() != 1 {
            probe.success_threshold().invalid_as(probe.success_threshold().int(), "must be 1");
        }
    }
}

fn lifecycle_handler(hook: LifecycleHandlerAt<'_>, grace_period_s: i64) {
    let mut handler = Union::new(TOO_MANY_HANDLERS);
    handler.member(hook.exec(), exec);
    handler.member(hook.http_get(), http_get);
    handler.member(hook.tcp_socket(), |socket| checks::port_number_or_name(socket.port()));
    handler.member(hook.sleep(), |sleep| {
        let seconds = sleep.seconds().view();
        if !(0..=grace_period_s).contains(&seconds) {
            let why = format!(
                "must be non-negative and less than terminationGracePeriodSeconds ({grace_period_s})"
            );
            sleep.invalid_as(seconds, why);
        }
    });
    if !handler.is_set() {
        hook.required("must specify a handler type");
    }
}

fn probe_handler(probe: ProbeAt<'_>) {
    let mut handler = Union::new(TOO_MANY_HANDLERS);
    handler.member(probe.exec(), exec);
    handler.member(probe.http_get(), http_get);
    handler.member(probe.tcp_socket(), |socket| checks::port_number_or_name(socket.port()));
    handler.member(probe.grpc(), |grpc| checks::port_number(&grpc.port()));
    if !handler.is_set() {
        probe.required("must specify a handler type");
    }
}

fn exec(action: ExecActionAt<'_>) {
    action.command().require("");
}

fn http_get(action: HTTPGetActionAt<'_>) {
    action.path().require("");
    checks::port_number_or_name(action.port());
    action.scheme().one_of(&["HTTP", "HTTPS"]);
    let headers = action.http_headers();
    headers.view().iter().for_each(|header| headers.format_of(header.name(), names::header_name));
}

/// Sorted as upstream lists them.
const SIGNALS: &[&str] = &[
    "SIGABRT",
    "SIGALRM",
    "SIGBUS",
    "SIGCHLD",
    "SIGCLD",
    "SIGCONT",
    "SIGFPE",
    "SIGHUP",
    "SIGILL",
    "SIGINT",
    "SIGIO",
    "SIGIOT",
    "SIGKILL",
    "SIGPIPE",
    "SIGPOLL",
    "SIGPROF",
    "SIGPWR",
    "SIGQUIT",
    "SIGRTMAX",
    "SIGRTMAX-1",
    "SIGRTMAX-10",
    "SIGRTMAX-11",
    "SIGRTMAX-12",
    "SIGRTMAX-13",
    "SIGRTMAX-14",
    "SIGRTMAX-2",
    "SIGRTMAX-3",
    "SIGRTMAX-4",
    "SIGRTMAX-5",
    "SIGRTMAX-6",
    "SIGRTMAX-7",
    "SIGRTMAX-8",
    "SIGRTMAX-9",
    "SIGRTMIN",
    "SIGRTMIN+1",
    "SIGRTMIN+10",
    "SIGRTMIN+11",
    "SIGRTMIN+12",
    "SIGRTMIN+13",
    "SIGRTMIN+14",
    "SIGRTMIN+15",
    "SIGRTMIN+2",
    "SIGRTMIN+3",
    "SIGRTMIN+4",
    "SIGRTMIN+5",
    "SIGRTMIN+6",
    "SIGRTMIN+7",
    "SIGRTMIN+8",
    "SIGRTMIN+9",
    "SIGSEGV",
    "SIGSTKFLT",
    "SIGSTOP",
    "SIGSYS",
    "SIGTERM",
    "SIGTRAP",
    "SIGTSTP",
    "SIGTTIN",
    "SIGTTOU",
    "SIGURG",
    "SIGUSR1",
    "SIGUSR2",
    "SIGVTALRM",
    "SIGWINCH",
    "SIGXCPU",
    "SIGXFSZ",
];
