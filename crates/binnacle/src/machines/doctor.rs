//! `binnacle doctor`: what is wrong with a control plane, and what to type. It ends with status 1 if anything is.
//!
//! Not here: the measurements (health.rs).

use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;
use http::Method;

use super::HEALTH_PATH;
use super::commands::{Cluster, Member};
use super::health::Report;
use crate::cli::Doctor;
use crate::pki::rotation::{Key, Phase};
use crate::shell::{printable, say};

/// Entries of the log.
const LAG_MAX: u64 = 5000;
const SYNC_MS_MAX: u64 = 100;
const FREE_BYTES_MIN: u64 = 1 << 30;
const SKEW_MS_MAX: i64 = 1000;
const BACKUP_AGE_S_MAX: u64 = 30;
/// A member renews its certificates 30 days before their end. Nothing renews a CA.
const LEAF_DAYS_MIN: i64 = 29;
const CA_DAYS_MIN: i64 = 365;

/// The result of a check.
#[derive(Debug)]
enum Finding {
    Fine(String),
    /// What is wrong, and what to do.
    Problem(String, String),
}

use Finding::{Fine, Problem};

/// A member's report, and by how much its clock is at least ahead of this machine's, and at most.
struct Answer {
    report: Report,
    ahead_ms: (i64, i64),
}

pub(crate) async fn run(options: Doctor) -> Result<()> {
    let cluster = Cluster::open(&options.access)?;
    let members = cluster
        .members()
        .await
        .context("no member answers; one that waits for a majority says so in its log")?;
    let mut findings = of_store(&members.members);
    let asked = members
        .members
        .iter()
        .filter(|member| member.name == members.own || !member.api.is_empty() && member.error.is_none());
    let asked: Vec<&Member> = asked.collect();
    let answers = join_all(asked.iter().map(|member| ask(&cluster, member, &members.own))).await;
    let mut answered = Vec::new();
    for (member, answer) in asked.iter().zip(answers) {
        match answer {
            Ok(answer) => answered.push((member.label(), answer)),
            Err(error) => findings.push(Problem(
                format!("the API server of {} does not answer: {error:#}", member.label()),
                format!("check that this machine can reach {}", member.api),
            )),
        }
    }
    findings.extend(answered.iter().flat_map(|(name, answer)| of_member(name, &answer.report)));
    findings.extend(of_clocks(&answered));
    let has_backup = answered.iter().any(|(_, answer)| answer.report.backup.is_some());
    findings
        .extend(answered.iter().filter(|_| has_backup).map(|(name, answer)| of_backup(name, &answer.report)));
    findings.extend(Key::ALL.into_iter().filter_map(|key| of_rotation(key, &answered)));
    let mut problems = 0;
    for finding in &findings {
        match finding {
            Fine(what) => say(&format!("ok       {}", printable(what))),
            Problem(what, remedy) => {
                problems += 1;
                say(&format!("PROBLEM  {}\n         {}", printable(what), printable(remedy)));
            }
        }
    }
    match problems {
        0 => Ok(()),
        1 => bail!("1 problem"),
        _ => bail!("{problems} problems"),
    }
}

async fn ask(cluster: &Cluster, member: &Member, own: &str) -> Result<Answer> {
    let client = if member.name == own {
        cluster.client.clone()
    } else {
        cluster.through(vec![member.api.clone()])?.client
    };
    let now_ms = || jiff::Timestamp::now().as_millisecond();
    let sent_ms = now_ms();
    let report: Report = serde_json::from_value(client.request(Method::GET, HEALTH_PATH, None).await?)?;
    Ok(Answer { ahead_ms: (report.ended_ms - now_ms(), report.began_ms - sent_ms), report })
}

fn of_store(members: &[Member]) -> Vec<Finding> {
    let voters = members.iter().filter(|member| !member.learner).count();
    let working = members.iter().filter(|member| !member.learner && member.error.is_none()).count();
    let mut findings = vec![match members.iter().find(|member| member.leader) {
        None => Problem(
            format!("no member leads, so nothing can be written: {working} of {voters} answer"),
            format!(
                "start or connect members until {} work; if they are lost for good, see docs/machines.md",
                voters / 2 + 1
            ),
        ),
        Some(_) if voters == 2 => Problem(
            "with 2 members, the cluster stops if either is lost".to_owned(),
            "add a third: binnacle member token".to_owned(),
        ),
        Some(leader) => Fine(format!("{} leads; {working} of {voters} members answer", leader.label())),
    }];
    let newest = members.iter().map(|member| member.applied).max().unwrap_or(0);
    for member in members {
        let name = member.label();
        if let Some(error) = &member.error {
            findings.push(Problem(
                format!("{name} at {} does not answer: {error}", member.peer),
                format!("start it with binnacle up; if it is lost: binnacle member remove {name}, then binnacle member token"),
            ));
            continue;
        }
        if newest - member.applied > LAG_MAX {
            findings.push(Problem(
                format!("{name} is {} entries of the log behind", newest - member.applied),
                "if the number does not fall, check its disk and its network".to_owned(),
            ));
        }
        if member.quota > 0 && member.bytes_in_use > member.quota / 5 * 4 {
            findings.push(Problem(
                format!("{name} uses {} of its quota of {} MiB", member.bytes_in_use >> 20, member.quota >> 20),
                "delete objects, or raise quota-backend-bytes in the section store of --config on every member".to_owned(),
            ));
        }
        let alarms = member.alarms.iter().filter(|alarm| alarm.contains("alarm"));
        findings.extend(alarms.map(|alarm| {
            Problem(
                format!("{name} reports {alarm}"),
                "remove its cause, then: binnacle ctl alarm disarm".to_owned(),
            )
        }));
    }
    findings
}

fn of_member(name: &str, report: &Report) -> Vec<Finding> {
    let (dir, free_mib, sync_ms) = (&report.data_dir, report.free_bytes >> 20, report.sync_ms);
    let mut findings = vec![match &report.disk_error {
        Some(error) => Problem(
            format!("{name} cannot write in {dir}: {error}"),
            "make room, or replace the disk".to_owned(),
        ),
        None if report.free_bytes < FREE_BYTES_MIN => Problem(
            format!("{name} has {free_mib} MiB free in {dir}"),
            "make room: a full disk ends the member".to_owned(),
        ),
        None if sync_ms > SYNC_MS_MAX => Problem(
            format!("the disk of {name} takes {sync_ms} ms for a sync, and every write waits for one"),
            format!("give {dir} a faster disk, or one of its own"),
        ),
        None => Fine(format!("{name}: the disk syncs in {sync_ms} ms and has {} GiB free", free_mib >> 10)),
    }];
    let days = |ends_s: i64| (ends_s - report.ended_ms / 1000) / 86_400;
    let before = findings.len();
    for certificate in &report.certificates {
        let (least, remedy) = match certificate.is_ca {
            true => (CA_DAYS_MIN, "replace it: binnacle rotate ca"),
            false => (LEAF_DAYS_MIN, "the member should have renewed it; its log says why it has not"),
        };
        if days(certificate.ends_s) < least {
            let what = format!("{} of {name} ends in {} days", certificate.file, days(certificate.ends_s));
            findings.push(Problem(what, remedy.to_owned()));
        }
    }
    let first_end = report.certificates.iter().map(|certificate| certificate.ends_s).min();
    if let Some(ends_s) = first_end.filter(|_| findings.len() == before) {
        findings.push(Fine(format!("{name}: the first certificate ends in {} days", days(ends_s))));
    }
    let webhooks = report.webhooks.as_deref().unwrap_or_default();
    findings.extend(webhooks.iter().filter_map(|webhook| {
        Some(Problem(
            format!("{name} cannot reach the webhook {}: {}", webhook.name, webhook.error.as_ref()?),
            format!("start its server, or: kubectl delete {}", webhook.configuration),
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
        return Problem(what, "start it with the same --backup-to".to_owned());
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
        None => Fine(age),
    }
}

fn of_rotation(key: Key, answers: &[(&str, Answer)]) -> Option<Finding> {
    let phases = answers.iter().flat_map(|(_, answer)| &answer.report.rotations);
    let first = phases.filter(|(of, _)| *of == key).map(|(_, phase)| *phase).min()?;
    let (noun, word) = (key.noun(), key.word());
    Some(match first {
        Phase::Trust => Problem(
            format!("a rotation of the {noun} was interrupted: the old one still signs"),
            format!("go on with it: binnacle rotate {word}"),
        ),
        Phase::Sign | Phase::Done => Problem(
            format!("a rotation of the {noun} is under way: the new one signs, the old one is still trusted"),
            format!("end it, or learn what it waits for: binnacle rotate {word} --finish"),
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
        true => Problem(
            format!("the clock of {first} is {} s ahead of that of {last}", (skew_ms + 500) / 1000),
            "on both machines: timedatectl set-ntp true".to_owned(),
        ),
        false => Fine("the clocks of the members agree".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn problems(findings: impl IntoIterator<Item = Finding>) -> Vec<String> {
        let what = |finding| if let Problem(what, _) = finding { Some(what) } else { None };
        findings.into_iter().filter_map(what).collect()
    }

    #[test]
    fn lag_quota_and_alarms_of_the_store_are_problems() {
        let members = json!([
            {"name": "m1", "leader": true, "applied": 9000, "bytesInUse": 9 << 20, "quota": 10 << 20},
            {"name": "m2", "applied": 1000},
            {"name": "m3", "applied": 8990, "alarms": ["memberID:1 alarm:NOSPACE"]},
        ]);
        assert_eq!(
            problems(of_store(&serde_json::from_value::<Vec<Member>>(members).unwrap())),
            [
                "m1 uses 9 of its quota of 10 MiB",
                "m2 is 8000 entries of the log behind",
                "m3 reports memberID:1 alarm:NOSPACE"
            ]
        );
    }

    #[test]
    fn a_full_or_slow_disk_and_certificates_near_their_end_are_problems() {
        let of = |report: Value| problems(of_member("m1", &serde_json::from_value(report).unwrap()));
        assert_eq!(of(json!({"dataDir": "/d", "freeBytes": 5 << 20})), ["m1 has 5 MiB free in /d"]);
        let certificates = json!([
            {"file": "ca.crt", "endsS": 100 * 86_400, "isCa": true},
            {"file": "a.crt", "endsS": 100 * 86_400, "isCa": false},
            {"file": "b.crt", "endsS": 3 * 86_400, "isCa": false},
        ]);
        assert_eq!(
            of(json!({"freeBytes": 1_u64 << 40, "syncMs": 300, "certificates": certificates})),
            [
                "the disk of m1 takes 300 ms for a sync, and every write waits for one",
                "ca.crt of m1 ends in 100 days",
                "b.crt of m1 ends in 3 days"
            ]
        );
    }

    #[test]
    fn a_rotation_is_as_far_as_its_last_member() {
        let of = |phases: [Phase; 2]| {
            let report = |phase| Report { rotations: vec![(Key::Ca, phase)], ..Report::default() };
            let answers = phases.map(|phase| ("m1", Answer { report: report(phase), ahead_ms: (0, 0) }));
            problems(Key::ALL.into_iter().filter_map(|key| of_rotation(key, &answers))).concat()
        };
        assert_eq!(
            of([Phase::Sign, Phase::Trust]),
            "a rotation of the CA was interrupted: the old one still signs"
        );
        assert!(of([Phase::Sign, Phase::Sign]).starts_with("a rotation of the CA is under way"));
    }

    #[test]
    fn a_slow_answer_is_not_taken_for_a_wrong_clock() {
        let of = |second| {
            let answer = |ahead_ms| Answer { report: Report::default(), ahead_ms };
            problems(of_clocks(&[("m1", answer((-5, 5))), ("m2", answer(second))]))
        };
        assert!(of((-4000, 6000)).is_empty());
        assert_eq!(of((29_990, 30_010)), ["the clock of m2 is 30 s ahead of that of m1"]);
    }
}
