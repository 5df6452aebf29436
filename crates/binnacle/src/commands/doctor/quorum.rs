//! Whether the store has a leader, and whether each member counts for its majority.

use std::collections::BTreeSet;

use machines::service::holdings::Holdings;

use super::Finding::{self, Fine, Problem, Warning};
use super::{Answer, advice};
use crate::commands::member::Member;

/// Entries of the log.
const LAG_MAX: u64 = 5000;

pub(super) fn check(members: &[Member], answers: &[(&str, Answer)]) -> Vec<Finding> {
    let mut findings = vec![of_leader(members)];
    let has_leader = members.iter().any(|member| member.leader);
    let newest = members.iter().map(|member| member.applied).max().unwrap_or(0);

    let mut alarms = BTreeSet::new();
    for member in members {
        let name = member.label();
        if let Some(error) = &member.error {
            findings.push(of_silent(member, error, has_leader));
            continue;
        }

        let answer = answers.iter().find(|(answering, _)| *answering == name);
        let holdings = answer.and_then(|(_, answer)| answer.report.holdings.as_ref());
        if has_leader {
            findings.extend(of_follower(member, holdings, newest));
        }
        if member.quota > 0 && member.bytes_in_use > member.quota / 5 * 4 {
            findings.push(Warning(
                format!(
                    "{name} uses {} of its quota of {} MiB",
                    member.bytes_in_use >> 20,
                    member.quota >> 20
                ),
                "delete objects, or raise quota-backend-bytes in the section store of --config".to_owned(),
            ));
        }

        // Every member reports the alarms of all. A shortage of its own is reported above, and ends by itself.
        let reported = holdings.and_then(|holdings| holdings.serving_error.as_ref()).filter(|_| has_leader);
        let is_reported =
            |alarm: &String| reported.is_some_and(|reason| reason == alarm || alarm.contains("NOSPACE"));
        let unreported = member.alarms.iter().filter(|alarm| !is_reported(alarm));
        for alarm in unreported.filter(|alarm| !alarm.contains("no leader") && alarms.insert(*alarm)) {
            let flags = holdings.map(|holdings| format!("{} ", holdings.ctl_flags)).unwrap_or_default();
            let mut remedy = "remove its cause (docs/guides/disaster-recovery.md)".to_owned();
            if alarm.contains("alarm") {
                remedy += &format!(", then on {name} `binnacle ctl {flags}alarm disarm`");
            }
            findings.push(Problem(format!("{name} reports {alarm}"), remedy));
        }
    }
    findings
}

fn of_leader(members: &[Member]) -> Finding {
    let voters = members.iter().filter(|member| !member.learner).count();
    let working: Vec<&Member> =
        members.iter().filter(|member| !member.learner && member.error.is_none()).collect();
    let answer = format!("{} of {voters}", working.len());

    match members.iter().find(|member| member.leader) {
        Some(leader) if voters != 2 => Fine(format!("{} leads; {answer} members answer", leader.label())),
        Some(_) => Warning(
            "with 2 members, the cluster stops if either is lost".to_owned(),
            "add a third: `binnacle member token`".to_owned(),
        ),
        None => {
            let mut remedy = format!("start or connect members until {} work", voters / 2 + 1);
            if let Some(best) = working.into_iter().max_by_key(|member| member.applied).map(advice) {
                remedy += &format!(
                    "; if they are lost for good: on {} stop it, then {}",
                    best.name,
                    best.recover()
                );
            }
            Problem(format!("no member leads, so nothing can be written: {answer} answer"), remedy)
        }
    }
}

fn of_silent(member: &Member, error: &str, has_leader: bool) -> Finding {
    let name = member.label();
    let mut remedy = format!("start it: on {name} {}", advice(member).start());
    if error.to_lowercase().contains("certificate") {
        remedy += &format!("; if its clock is wrong: on {name} `timedatectl set-ntp true`");
    }
    if has_leader {
        remedy += &format!("; if it is lost: `binnacle member remove {name}`, then `binnacle member token`");
        remedy += &format!(
            "; if it stays out and its log shows no way: on {name} stop it; {}",
            advice(member).replace()
        );
    }
    Problem(format!("{name} at {} does not answer: {error}", member.peer), remedy)
}

fn of_follower(member: &Member, holdings: Option<&Holdings>, newest: u64) -> Option<Finding> {
    let name = member.label();
    if let Some(reason) = holdings.and_then(|holdings| holdings.serving_error.as_ref()) {
        let remedy = "remove the cause, and it becomes ready again; until then, nodes prefer other members";
        return Some(Problem(format!("{name} is not ready: {reason}"), remedy.to_owned()));
    }

    let what = if !member.has_leader {
        format!("{name} does not hear from the leader")
    } else if newest - member.applied > LAG_MAX {
        format!("{name} is {} entries of the log behind", newest - member.applied)
    } else if member.learner || holdings?.is_quarantined {
        format!("{name} is catching up, and does not vote yet")
    } else {
        format!("{name} cannot read what the cluster has acknowledged: {}", holdings?.read_error.as_ref()?)
    };
    Some(Problem(
        what,
        "if that lasts, read its log, and check its disk and the peer ports of all members".to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::objections;
    use super::*;

    #[test]
    fn a_member_that_does_not_count_is_a_problem_and_a_filling_quota_a_warning() {
        let members = json!([
            {"name": "m1", "leader": true, "hasLeader": true, "applied": 9000, "bytesInUse": 9 << 20, "quota": 10 << 20},
            {"name": "m2", "hasLeader": true, "applied": 1000},
            {"name": "m3", "applied": 8990, "alarms": ["etcdserver: no leader", "memberID:1 alarm:NOSPACE"]},
        ]);
        assert_eq!(
            objections(check(&serde_json::from_value::<Vec<Member>>(members).unwrap(), &[])),
            [
                "warning m1 uses 9 of its quota of 10 MiB",
                "PROBLEM m2 is 8000 entries of the log behind",
                "PROBLEM m3 does not hear from the leader",
                "PROBLEM m3 reports memberID:1 alarm:NOSPACE"
            ]
        );
    }
}
