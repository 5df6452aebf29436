# shellcheck shell=bash
# The test bed for shell suites. Most functions need `enter_sandbox` first. See README.md.

testbed=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
passed=0 failed=0
# A node has this image: busybox, which sleeps by default.
busybox=registry.example/busybox:1

# Usage: enter_sandbox "$@". Runs the script again in a sandbox, and sets `work` to its temporary directory.
enter_sandbox() {
  [ -n "${TESTBED_WORK:-}" ] || exec "$testbed/cli.py" run "$BASH" "$0" "$@"
  export work=$TESTBED_WORK PATH=$TESTBED_WORK/bin:$PATH
  unset TESTBED_WORK
  mkdir "$work/bin"
  [ -z "${KEEP:-}" ] || { KEEP=$(realpath "$KEEP") && trap 'mkdir -p "$KEEP" && cp "$work"/*.log "$KEEP"' EXIT; }
}

# Usage: offer BINARY NAME... Puts the binary on the PATH under these names.
offer() {
  local name
  for name in "${@:2}"; do ln -sf "$(realpath "$1")" "$work/bin/$name"; done
}

require_programs() { hash "$@" || fail "a required program is missing"; }

# Counts a step of a suite that exits at its first failure.
step() {
  passed=$((passed + 1))
  echo "${0##*/}: $* ($SECONDS s)"
}

# Counts a failure after which the suite continues.
count_failure() {
  failed=$((failed + 1))
  echo "${0##*/}: FAILED: $*"
}

fail() {
  [ -z "${work:-}" ] || tail -n 12 "$work"/*.log "$work"/*/var/log/pods/*/*/*.log "$work/last" 2>/dev/null || true
  count_failure "$@"
  exit 1
} >&2

# Exits with status 1 if anything failed or nothing ran.
finish() {
  echo "$passed passed, $failed failed"
  exit $((failed > 0 || passed == 0))
}

# Repeats a command until it succeeds, with pauses that grow to two seconds. Leaves its output in $work/last.
wait_until() {
  local deadline=$((SECONDS + ${patience_s:-180})) pause_ms=100
  until "$@" >"$work/last" 2>&1 </dev/null; do
    ((SECONDS < deadline)) || fail "timed out waiting for: $*"
    sleep "${pause_ms}e-3"
    pause_ms=$((pause_ms < 1500 ? pause_ms * 4 / 3 : 2000))
  done
}

# Usage: prints REGEX COMMAND... Succeeds if the output matches, whatever the exit status.
prints() {
  local output
  output=$("${@:2}" 2>&1) || true
  printf '%s\n' "$output"
  grep -qE -- "$1" <<<"$output"
}

eventually() { wait_until prints "$@"; }

# Usage: wait_for_up LOG. Waits until `binnacle up` is ready.
wait_for_up() { wait_until grep 'Ctrl-C stops' "$1"; }

# Usage: start_member NAME CLIENT_URL PEER_URL COMMAND... Starts etcd or `binnacle store` in the background, with the
# log $work/NAME.log. Unless `cluster` lists the members, it is the only one.
start_member() {
  "${@:4}" --name "$1" --{listen,advertise}-client-urls="$2" --{listen,initial-advertise}-peer-urls="$3" \
    --initial-cluster "${cluster:-$1=$3}" >"$work/$1.log" 2>&1 &
}

# Usage: stop_jobs [-SIGNAL]. Stops the shell's background commands.
stop_jobs() {
  # shellcheck disable=SC2046 # one word for each process
  kill "${1:--TERM}" $(jobs -p) || true
  wait
} 2>/dev/null

# Usage: create_switch ADDRESS. The sandbox gets this address, in a /24.
create_switch() { "$testbed/cli.py" switch "$work" "$1"; }

# Usage: add_host NAME ADDRESS. The files that the host writes are below $work/NAME.
add_host() { "$testbed/cli.py" host "$work" "$@" >"$work/$1.init"; }

# Usage: add_node NAME ADDRESS. Adds a host with containerd. The sandbox reaches the pods of the last such host.
add_node() {
  require_programs kubelet kubectl containerd ctr runc busybox
  add_host "$1" "$2" $busybox 10.124.0.0/24
  ip route replace 10.124.0.0/24 via "$2"
}

print_kubelet_settings() { cat "$work/$1/home/kubelet-settings"; }
unplug() { ip link set "to-$1" nomaster; }
plug() { ip link set "to-$1" master uplink; }

# Usage: on HOST [VARIABLE=VALUE...] COMMAND... Runs the command there, in the current directory.
on() { nsenter --target "$(<"$work/$1.init")" --mount --net --uts --ipc --pid env -u TMPDIR -C "$PWD" "${@:2}"; }

# Usage: stop_process PID [HOST]
stop_process() {
  ${2:+on "$2"} sh -c "kill $1" && wait_until ${2:+on "$2"} test ! -e "/proc/$1"
}
