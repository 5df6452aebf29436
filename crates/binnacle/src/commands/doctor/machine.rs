//! What lies around a member: its disk, clock, certificates, network, backup, and its way to webhooks.

use apimachinery::time::human_duration;
use machines::service::health::{Backup, Report};
use pki::rotation::{Key, Phase};

use super::Answer;
use super::Finding::{self, Fine, Problem, Warning};

const SYNC_MS_MAX: u64 = 100;
const FREE_BYTES_MIN: u64 = 1 << 30;
const SKEW_MS_MAX: i64 = 1000;
const BACKUP_AGE_S_MAX: u64 = 30;
/// Twice the longest time between two trial restores.
const TRIAL_AGE_S_MAX: u64 = 2 * 24 * 3600;
/// A member renews its certificates 30 days before their end. Nothing renews a CA.
const LEAF_DAYS_MIN: i64 = 29;
const CA_DAYS_MIN: i64 = 365;
/// Beyond these, a warning becomes a problem.
const URGENT_DAYS: i64 = 7;
const URGENT_FREE_BYTES: u64 = 128 << 20;
/// The leeway of service account tokens.
const URGENT_SKEW_MS: i64 = 60_000;

pub(super) fn check(answers: &[(&str, Answer)]) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        answers.iter().flat_map(|(name, answer)| of_member(name, &answer.report)).collect();
    findings.extend(of_clocks(answers));
    if answers.iter().any(|(_, answer)| answer.report.backup.is_some()) {
        findings.extend(answers.iter().map(|(name, answer)| of_backup(name, &answer.report)));
    }
    findings.extend(Key::ALL.into_iter().filter_map(|key| of_rotation(key, answers)));
    findings
}

fn objection(is_urgent: bool, what: String, remedy: String) -> Finding {
    if is_urgent { Problem(what, remedy) } else { Warning(what, remedy) }
}

fn of_member(name: &str, report: &Report) -> Vec<Finding> {
    let (dir, free_mib, sync_ms) = (&report.data_dir, report.free_bytes >> 20, report.sync_ms);
    let mut findings = vec![match &report.disk_error {
        Some(error) => Problem(
            format!("{name} cannot write in {dir}: {error}"),
            "make room, or replace the disk".to_owned(),
        ),
        None if report.free_bytes < FREE_BYTES_MIN => objection(
            report.free_bytes < URGENT_FREE_BYTES,
            format!("{name} has {free_mib} MiB free in {dir}"),
            "make room: a member with a full disk rejects writes".to_owned(),
        ),
        None if sync_ms > SYNC_MS_MAX => Warning(
            format!("the disk of {name} takes {sync_ms} ms for a sync, and every write waits for one"),
            format!("give {dir} a faster disk, or one of its own"),
        ),
        None => Fine(format!("{name}: the disk syncs in {sync_ms} ms and has {} GiB free", free_mib >> 10)),
    }];

    let days = |ends_s: i64| (ends_s - report.ended_ms / 1000) / 86_400;
    let before = findings.len();
    for certificate in &report.certificates {
        let (least, remedy) = match certificate.is_ca {
            true => (CA_DAYS_MIN, "replace it: `binnacle rotate ca`"),
            false => (LEAF_DAYS_MIN, "the member should have renewed it; its log says why it has not"),
        };
        if days(certificate.ends_s) < least {
            let what = format!("{} of {name} ends in {} days", certificate.file, days(certificate.ends_s));
            findings.push(objection(days(certificate.ends_s) < URGENT_DAYS, what, remedy.to_owned()));
        }
    }
    let first_end = report.certificates.iter().map(|certificate| certificate.ends_s).min();
    if let Some(ends_s) = first_end.filter(|_| findings.len() == before) {
        findings.push(Fine(format!("{name}: the first certificate ends in {} days", days(ends_s))));
    }

    let shadowed = report.holdings.iter().flat_map(|holdings| &holdings.shadowed_networks);
    findings.extend(shadowed.map(|network| {
        Warning(
            format!("the network {network} of {name} overlaps the range of Services"),
            "a Service can take the address of a machine there; move the network, or found the cluster with another \
             --service-cluster-ip-range".to_owned(),
        )
    }));

    findings.extend(report.manifest_errors.iter().map(|error| {
        Warning(
            format!("{name}: {error}"),
            "mend the file or the object; the member tries again by itself".to_owned(),
        )
    }));

    let webhooks = report.webhooks.as_deref().unwrap_or_default();
    findings.extend(webhooks.iter().filter_map(|webhook| {
        Some(objection(
            webhook.blocks_requests,
            format!("{name} cannot reach the webhook {}: {}", webhook.name, webhook.error.as_ref()?),
            format!("start its server, or: `kubectl delete {}`", webhook.configuration),
        ))
    }));
    if !webhooks.is_empty() && webhooks.iter().all(|webhook| webhook.error.is_none()) {
        findings.push(Fine(format!("{name} reaches all {} webhooks", webhooks.len())));
    }
    findings
}

fn of_backup(name: &str, report: &Report) -> Finding {
    let Some(backup) = &report.backup else {
        let what = format!("{name} does not take over the backup if the others are lost");
        return Warning(what, "start it with the same --backup-to".to_owned());
    };
    let gap = backup.gap.as_ref().map(|time| format!(", and has a gap before {time}")).unwrap_or_default();
    let age = match backup.revision {
        0 => format!("{name} has seen no complete backup in the {} s since its start", backup.age_s),
        revision => format!("{name}: the last backup is {} s old, at revision {revision}{gap}", backup.age_s),
    };
    match &backup.error {
        Some(error) => {
            Problem(format!("{age}: {error}"), "mend the target of --backup-to, or its key".to_owned())
        }
        None if backup.age_s > BACKUP_AGE_S_MAX => {
            Problem(age, "check that the target is fast enough, and that the member has a leader".to_owned())
        }
        None if backup.revision == 0 => Warning(age, "ask again in a moment".to_owned()),
        None => of_current_backup(age, backup),
    }
}

fn of_current_backup(age: String, backup: &Backup) -> Finding {
    let trial = match backup.verified_age_s {
        Some(age_s) => format!("a trial restore matched the store {} ago", human_duration(age_s as i64)),
        None => "no trial restore has matched the store yet".to_owned(),
    };
    let what = format!("{age}; {trial}");

    match &backup.deletion_error {
        Some(error) => Warning(
            format!("{what}; old files cannot be deleted: {error}"),
            "allow it, or let a lifecycle rule delete files that are two days older than the retention"
                .to_owned(),
        ),
        None if backup.verified_age_s.is_none_or(|age_s| age_s > TRIAL_AGE_S_MAX) => {
            Warning(what, "ask again in a minute, or verify the target".to_owned())
        }
        None => Fine(what),
    }
}

fn of_rotation(key: Key, answers: &[(&str, Answer)]) -> Option<Finding> {
    let phases = answers.iter().flat_map(|(_, answer)| &answer.report.rotations);
    let first = phases.filter(|(of, _)| *of == key).map(|(_, phase)| *phase).min()?;
    let (noun, word) = (key.noun(), key.word());
    Some(match first {
        Phase::Trust => Warning(
            format!("a rotation of the {noun} was interrupted: the old one still signs"),
            format!("go on with it: `binnacle rotate {word}`"),
        ),
        Phase::Sign | Phase::Done => Warning(
            format!("a rotation of the {noun} is under way: the new one signs, the old one is still trusted"),
            format!("end it, or learn what it waits for: `binnacle rotate {word} --finish`"),
        ),
    })
}

/// Compares the members with each other, so the clock of this machine does not matter.
fn of_clocks(answers: &[(&str, Answer)]) -> Option<Finding> {
    let (first, ahead) =
        answers.iter().max_by_key(|(_, answer)| answer.ahead_ms.0).filter(|_| answers.len() > 1)?;
    let (last, behind) = answers.iter().min_by_key(|(_, answer)| answer.ahead_ms.1)?;
    let skew_ms = ahead.ahead_ms.0 - behind.ahead_ms.1;
    Some(match skew_ms > SKEW_MS_MAX {
        true => objection(
            skew_ms > URGENT_SKEW_MS,
            format!("the clock of {first} is {} s ahead of that of {last}", (skew_ms + 500) / 1000),
            "on both machines: `timedatectl set-ntp true`".to_owned(),
        ),
        false => Fine("the clocks of the members agree".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::objections;
    use super::*;

    #[test]
    fn a_full_or_slow_disk_and_certificates_near_their_end_are_reported() {
        let of = |report: Value| objections(of_member("m1", &serde_json::from_value(report).unwrap()));
        assert_eq!(of(json!({"dataDir": "/d", "freeBytes": 5 << 20})), ["PROBLEM m1 has 5 MiB free in /d"]);
        let certificates = json!([
            {"file": "ca.crt", "endsS": 100 * 86_400, "isCa": true},
            {"file": "a.crt", "endsS": 100 * 86_400, "isCa": false},
            {"file": "b.crt", "endsS": 3 * 86_400, "isCa": false},
        ]);
        assert_eq!(
            of(json!({"freeBytes": 1_u64 << 40, "syncMs": 300, "certificates": certificates})),
            [
                "warning the disk of m1 takes 300 ms for a sync, and every write waits for one",
                "warning ca.crt of m1 ends in 100 days",
                "PROBLEM b.crt of m1 ends in 3 days"
            ]
        );
    }

    #[test]
    fn a_dead_webhook_is_a_problem_if_it_blocks_requests() {
        let webhook =
            |blocks| json!({"configuration": "c", "name": "w", "error": "down", "blocksRequests": blocks});
        let report = json!({"freeBytes": 1_u64 << 40, "webhooks": [webhook(true), webhook(false)]});
        assert_eq!(
            objections(of_member("m1", &serde_json::from_value(report).unwrap())),
            ["PROBLEM m1 cannot reach the webhook w: down", "warning m1 cannot reach the webhook w: down"]
        );
    }

    #[test]
    fn a_rotation_is_as_far_as_its_last_member() {
        let of = |phases: [Phase; 2]| {
            let report = |phase| Report { rotations: vec![(Key::Ca, phase)], ..Report::default() };
            let answers = phases.map(|phase| ("m1", Answer { report: report(phase), ahead_ms: (0, 0) }));
            objections(Key::ALL.into_iter().filter_map(|key| of_rotation(key, &answers))).concat()
        };
        assert_eq!(
            of([Phase::Sign, Phase::Trust]),
            "warning a rotation of the CA was interrupted: the old one still signs"
        );
        assert!(of([Phase::Sign, Phase::Sign]).starts_with("warning a rotation of the CA is under way"));
    }

    #[test]
    fn a_slow_answer_is_not_taken_for_a_wrong_clock() {
        let of = |second| {
            let answer = |ahead_ms| Answer { report: Report::default(), ahead_ms };
            objections(of_clocks(&[("m1", answer((-5, 5))), ("m2", answer(second))]))
        };
        assert!(of((-4000, 6000)).is_empty());
        assert_eq!(of((29_990, 30_010)), ["warning the clock of m2 is 30 s ahead of that of m1"]);
    }
}
