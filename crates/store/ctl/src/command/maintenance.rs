//! `alarm`, `defrag`, `move-leader` and `downgrade`.
//!
//! Not here: `snapshot save` (save.rs).

use wire::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DowngradeRequest,
    MoveLeaderRequest, StatusRequest, alarm_request::AlarmAction, downgrade_request::DowngradeAction,
};

use crate::{
    catalog::{Command, Run},
    failure::Failure,
    flags::{Line, switch},
    output,
    progress::Progress,
    session::Session,
    text,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "alarm list",
        usage: "",
        about: "Show the raised alarms",
        detail: "",
        example: "alarm list",
        flags: &[],
        run: Run::Online(|session, line| Box::pin(list_alarms(session, line))),
    },
    Command {
        name: "alarm disarm",
        usage: "",
        about: "Clear the raised alarms",
        detail: "",
        example: "alarm disarm",
        flags: &[],
        run: Run::Online(|session, line| Box::pin(disarm(session, line))),
    },
    Command {
        name: "defrag",
        usage: "",
        about: "Shrink each endpoint's database file",
        detail: "One member at a time. A member of etcd rewrites its file and answers no other request meanwhile. One of ours\n\
                 goes on serving, and does this by itself after a compaction that frees most of its file.",
        example: "defrag --cluster --command-timeout=60s",
        flags: &[switch("cluster", "do so on every member, not only --endpoints")],
        run: Run::Online(|session, line| Box::pin(defragment(session, line))),
    },
    Command {
        name: "move-leader",
        usage: "<transferee-member-id>",
        about: "Make another member the leader",
        detail: "The leader must be among the endpoints.",
        example: "move-leader 8e9e05c52164694d",
        flags: &[],
        run: Run::Online(|session, line| Box::pin(move_leader(session, line))),
    },
    Command {
        name: "downgrade validate",
        usage: "<TARGET_VERSION>",
        about: "Test whether the cluster can go back to a version",
        detail: "",
        example: "downgrade validate 3.5",
        flags: &[],
        run: Run::Online(|session, line| {
            Box::pin(downgrade(session, line, DowngradeAction::Validate, "validate"))
        }),
    },
    Command {
        name: "downgrade enable",
        usage: "<TARGET_VERSION>",
        about: "Begin going back to an older version",
        detail: "",
        example: "downgrade enable 3.5",
        flags: &[],
        run: Run::Online(|session, line| {
            Box::pin(downgrade(session, line, DowngradeAction::Enable, "enable"))
        }),
    },
    Command {
        name: "downgrade cancel",
        usage: "",
        about: "Abandon a downgrade",
        detail: "",
        example: "downgrade cancel",
        flags: &[],
        run: Run::Online(|session, line| {
            Box::pin(downgrade(session, line, DowngradeAction::Cancel, "cancel"))
        }),
    },
];

async fn list_alarms(session: &Session, line: &Line) -> Result<(), Failure> {
    let [] = line.expect_words("alarm list command accepts no arguments")?;
    let mut client = session.client.maintenance.clone();
    let answer = session.call(client.alarm(session.request(AlarmRequest::default()))).await?;
    show_alarms(session, &answer)
}

/// Like etcd's client, sends one request for each alarm and prints the answers without a header.
async fn disarm(session: &Session, line: &Line) -> Result<(), Failure> {
    let [] = line.expect_words("alarm disarm command accepts no arguments")?;
    let mut client = session.client.maintenance.clone();
    let raised = session.call(client.alarm(session.request(AlarmRequest::default()))).await?;
    let mut disarmed = AlarmResponse::default();
    for AlarmMember { member_id, alarm } in raised.alarms {
        let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
        disarmed.alarms.extend(session.call(client.alarm(session.request(request))).await?.alarms);
    }
    show_alarms(session, &disarmed)
}

fn show_alarms(session: &Session, answer: &AlarmResponse) -> Result<(), Failure> {
    let name = |kind: i32| {
        AlarmType::try_from(kind).map_or_else(|_| kind.to_string(), |kind| kind.as_str_name().to_owned())
    };
    session.show(
        "AlarmResponse",
        answer,
        |fields, answer| {
            fields.header(answer.header.as_ref());
            for alarm in &answer.alarms {
                fields.value("MemberID", alarm.member_id);
                fields.value("AlarmType", name(alarm.alarm));
                fields.text.push('\n');
            }
        },
        |answer| {
            for alarm in &answer.alarms {
                output::line(format!("memberID:{} alarm:{} ", alarm.member_id, name(alarm.alarm)));
            }
        },
    )
}

async fn defragment(session: &Session, line: &Line) -> Result<(), Failure> {
    let mut failed = false;
    for endpoint in session.endpoints(line).await? {
        let waiting = Progress::waiting(&format!("Defragmenting {endpoint}"));
        let call = async {
            let session = session.with_endpoint(&endpoint).await?;
            let mut client = session.client.maintenance.clone();
            session.call(client.defragment(session.request(DefragmentRequest {}))).await
        };
        let answer = call.await;
        drop(waiting);
        match answer {
            Ok(_) => output::line(format!("Finished defragmenting etcd member[{endpoint}]")),
            Err(failure) => {
                failed = true;
                output::error(&format!("Failed to defragment etcd member[{endpoint}] ({})", failure.text));
            }
        }
    }
    if failed { Err(Failure::silent(1)) } else { Ok(()) }
}

async fn move_leader(session: &Session, line: &Line) -> Result<(), Failure> {
    let [target] = line.expect_words("move-leader command needs 1 argument")?;
    let target_id = text::parse_u64(target, 16).map_err(Failure::arguments)?;
    for endpoint in &session.options.endpoints {
        let session = session.with_endpoint(endpoint).await?;
        let mut client = session.client.maintenance.clone();
        let status = session.call(client.status(session.request(StatusRequest {}))).await?;
        let member_id = status.header.map_or(0, |header| header.member_id);
        if status.leader != member_id {
            continue;
        }
        let call = client.move_leader(session.request(MoveLeaderRequest { target_id }));
        let text = |_| format!("Leadership transferred from {member_id:x} to {target_id:x}");
        return session.call_and_print("MoveLeaderResponse", call, |answer| answer.header, text).await;
    }
    let endpoints = session.options.endpoints.join(" ");
    Err(Failure::arguments(format!("no leader endpoint given at [{endpoints}]")))
}

async fn downgrade(
    session: &Session,
    line: &Line,
    action: DowngradeAction,
    name: &str,
) -> Result<(), Failure> {
    let version = match (action, line.words.as_slice()) {
        (DowngradeAction::Cancel, _) => "",
        (_, []) => return Err(Failure::arguments("TARGET_VERSION not provided")),
        (_, [version]) if version.is_empty() => {
            return Err(Failure::arguments("target version not provided"));
        }
        (_, [version]) => version,
        _ => return Err(Failure::arguments("too many arguments")),
    };
    let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
    let mut client = session.client.maintenance.clone();
    let answer = session.call(client.downgrade(session.request(request))).await?;
    session.show(
        "DowngradeResponse",
        &answer,
        |fields, answer| {
            fields.header(answer.header.as_ref());
            fields.quoted("Version", &answer.version);
        },
        |answer| output::line(format!("Downgrade {name} success, cluster version {}", answer.version)),
    )
}
