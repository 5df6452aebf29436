//! Whether the members hold the same data, lineage, keys and settings.

use anyhow::Result;
use machines::advice::Advice;
use machines::agreed::{Agreed, UP};
use machines::service::holdings::{Comparison, Holdings};
use replica::Lineage;
use terminal::quoted;

use super::Finding::{self, Fine, Problem, Warning};
use super::{Answer, advice, split_brain};
use crate::commands::member::Member;

pub(super) fn of_data(members: &[Member], compared: Result<Comparison>) -> Vec<Finding> {
    let again = "ask again when all members run this release and have caught up".to_owned();
    let Comparison { revision, differing, is_equal } = match compared {
        Ok(comparison) => comparison,
        Err(error) => return vec![Warning(format!("the members' data was not compared: {error:#}"), again)],
    };
    if is_equal {
        return vec![Fine(format!(
            "all {} members hold the same data up to revision {revision}",
            members.len()
        ))];
    }
    if differing.is_empty() {
        return vec![Warning("the data of some members could not be compared".to_owned(), again)];
    }

    let problems =
        differing.iter().map(|id| match members.iter().find(|member| member.id == *id).map(advice) {
            Some(member) => Problem(
                format!("{} holds other data than the majority at revision {revision}", member.name),
                format!("on {} stop it, then {}", member.name, member.catch_up()),
            ),
            None => Problem(
                format!("the members hold different data at revision {revision}, and no majority agrees"),
                "start all members; if they run, see docs/guides/disaster-recovery.md".to_owned(),
            ),
        });
    problems.collect()
}

pub(super) fn check(members: &[Member], answers: &[(&str, Answer)]) -> Vec<Finding> {
    let all: Vec<&Holdings> =
        answers.iter().filter_map(|(_, answer)| answer.report.holdings.as_ref()).collect();
    let leader = members.iter().find(|member| member.leader);
    let is_rotating = answers.iter().any(|(_, answer)| !answer.report.rotations.is_empty());
    // The member that most others resemble; of several such, the leader.
    let reference = all.iter().max_by_key(|own| {
        let alike = all.iter().filter(|other| other.lineage == own.lineage && other.keys == own.keys).count();
        (alike, leader.is_some_and(|leader| leader.id == own.id))
    });

    let mut findings = Vec::new();
    for (name, answer) in answers {
        let Some((own, reference)) = answer.report.holdings.as_ref().zip(reference) else {
            let what =
                format!("{name} runs an older release, so its lineage, keys and settings were not compared");
            findings.push(Warning(what, "upgrade it".to_owned()));
            continue;
        };

        let advice = Advice { name, dir: Some(&own.dir) };
        let is_listed = members.iter().any(|member| member.label() == *name && member.id == own.id);
        if !is_listed || own.lineage != reference.lineage {
            // Restored data may be the only copy of what the operator wants to keep.
            let may_be_newer = Lineage::parse(&own.lineage).is_some_and(Lineage::has_predecessor)
                && !reference.ancestors.contains(&own.lineage);
            let remedy = match may_be_newer {
                true => format!("it was restored or recovered: {}", split_brain::REMEDY),
                false => format!("stop it; {}", advice.replace()),
            };
            findings.push(Problem(
                format!("the machine of {name} serves another history, {}", own.lineage),
                remedy,
            ));
            continue;
        }

        // Members take the steps of a rotation one after the other.
        let other_keys =
            own.keys.iter().filter(|(key, id)| !is_rotating && reference.keys.get(*key) != Some(id));
        findings.extend(other_keys.map(|(key, _)| {
            Problem(
                format!("{name} has another {key} than the other members"),
                format!("give it their file and restart it, or replace it: {}", advice.replace()),
            )
        }));
        // A member that no other machine reaches has no record.
        if own.of_cluster != Agreed::default() && members.iter().any(|member| !member.api.is_empty()) {
            let differences = own.settings.differences(&own.of_cluster);
            findings.extend(differences.into_iter().filter_map(|setting| of_setting(setting, own, advice)));
        }
    }

    if findings.is_empty() && answers.len() > 1 {
        let names: Vec<&str> = answers.iter().map(|(name, _)| *name).collect();
        let what = if is_rotating { "lineage and settings" } else { "lineage, keys and settings" };
        findings.push(Fine(format!("{} have the same {what}", names.join(", "))));
    }
    findings
}

fn of_setting(setting: &str, own: &Holdings, advice: Advice<'_>) -> Option<Finding> {
    let (section, flag) = setting.split_once('.')?;
    let wanted = own.of_cluster.get(setting);

    let steps = match &own.config {
        _ if section == UP => {
            format!("stop it, then {}", advice.start_with(&format!("--{flag}={}", quoted(wanted?))))
        }
        Some(file) if own.given.get(setting).is_some() => {
            format!("take {flag} out of {}, stop it, then {}", file.display(), advice.start())
        }
        _ => format!("stop it, then {}", advice.start()),
    };
    Some(Problem(
        format!(
            "{flag} of {section} is {} on {}, and {} in the cluster",
            own.settings.get(setting).unwrap_or("not set"),
            advice.name,
            wanted.unwrap_or("not set")
        ),
        format!("on {} {steps}", advice.name),
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::objections;
    use super::*;

    fn members() -> Vec<Member> {
        let member = |id| json!({"name": format!("m{id}"), "id": id, "api": "https://", "leader": id == "3"});
        serde_json::from_value(json!(["1", "2", "3"].map(member))).unwrap()
    }

    /// With another value in one field of the leader's holdings.
    fn with(field: &str, value: &Value) -> Vec<Finding> {
        let answers = [("m1", "1"), ("m2", "2"), ("m3", "3")].map(|(name, id)| {
            let settings = json!({"controllers.cluster-cidr": "10.244.0.0/16"});
            let mut holdings =
                json!({"id": id, "lineage": "a", "keys": {"CA": "a"}, "settings": settings, "ofCluster": settings});
            if id == "3" {
                holdings[field] = value.clone();
            }
            let report = serde_json::from_value(json!({"holdings": holdings})).unwrap();
            (name, Answer { report, ahead_ms: (0, 0) })
        });
        check(&members(), &answers)
    }

    #[test]
    fn the_member_that_differs_from_the_others_is_named() {
        assert!(objections(with("lineage", &json!("a"))).is_empty());
        for (field, value, expected) in [
            ("lineage", json!("b"), "the machine of m3 serves another history, b"),
            ("id", json!("4"), "the machine of m3 serves another history, a"),
            ("keys", json!({"CA": "b"}), "m3 has another CA than the other members"),
            (
                "settings",
                json!({}),
                "cluster-cidr of controllers is not set on m3, and 10.244.0.0/16 in the cluster",
            ),
        ] {
            assert_eq!(objections(with(field, &value)), [format!("PROBLEM {expected}")]);
        }
    }

    #[test]
    fn the_old_cluster_does_not_advise_resetting_a_restored_member() {
        let advises_reset =
            |lineage| format!("{:?}", with("lineage", &json!(lineage))).contains("member reset");
        assert!(advises_reset("founded-7-0-0"));
        assert!(!advises_reset("restored-7-0-0"));
    }

    #[test]
    fn data_that_was_not_compared_is_not_called_equal() {
        let of =
            |comparison| objections(of_data(&members(), Ok(serde_json::from_value(comparison).unwrap())));
        assert!(of(json!({"isEqual": true})).is_empty());
        assert_eq!(of(json!({})), ["warning the data of some members could not be compared"]);
        assert_eq!(
            of(json!({"differing": ["2"], "revision": 7})),
            ["PROBLEM m2 holds other data than the majority at revision 7"]
        );
    }
}
