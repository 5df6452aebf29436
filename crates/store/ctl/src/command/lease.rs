//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use bytes::Bytes;
use tonic::Response;
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveResponse, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};

use crate::{
    catalog::{Command, Run},
    failure::Failure,
    fields::Fields,
    flags::{Line, switch},
    json, output,
    session::{Format, Session},
    session_lease::{self, LeaseExpiry},
    text,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "lease grant",
        usage: "<ttl>",
        about: "Start a lease and print its ID",
        detail: "The time to live is in seconds.",
        example: "lease grant 60",
        flags: &[],
        run: Run::Online(|session, line| Box::pin(grant(session, line))),
    },
    Command {
        name: "lease revoke",
        usage: "<leaseID>",
        about: "End a lease and delete its keys",
        detail: "",
        example: "lease revoke 694d81417acd4755",
        flags: &[],
        run: Run::Online(|session, line| Box::pin(revoke(session, line))),
    },
    Command {
        name: "lease timetolive",
        usage: "<leaseID> [options]",
        about: "Show how long a lease has left",
        detail: "",
        example: "lease timetolive 694d81417acd4755 --keys",
        flags: &[switch("keys", "also list its keys")],
        run: Run::Online(|session, line| Box::pin(time_to_live(session, line))),
    },
    Command {
        name: "lease list",
        usage: "",
        about: "Show the ID of every lease",
        detail: "",
        example: "lease list",
        flags: &[],
        run: Run::Online(|session, _line| Box::pin(list(session))),
    },
    Command {
        name: "lease keep-alive",
        usage: "[options] <leaseID>",
        about: "Renew a lease so that it does not expire",
        detail: "Renews until the lease ends or the program is stopped; after a connection error, it reconnects.",
        example: "lease keep-alive 694d81417acd4755 --once",
        flags: &[switch("once", "renew one time, then exit")],
        run: Run::Online(|session, line| Box::pin(keep_alive(session, line))),
    },
];

/// How long `keep-alive` tries to renew a lease before the first answer, in seconds. etcd's client allows one second
/// more than the default of `--dial-timeout`.
const FIRST_RENEWAL_S_MAX: i64 = 3;

/// etcdctl prints these answers from structs of its own, in which the header fields are not nested.
fn flat(header: Option<&ResponseHeader>, rest: &str) -> String {
    let header = json::message("etcdserverpb.ResponseHeader", &header.cloned().unwrap_or_default());
    let header = header.trim_start_matches('{').trim_end_matches('}');
    let comma = if header.is_empty() { "" } else { "," };
    format!("{{{header}{comma}{rest}}}")
}

fn print(session: &Session, fields: Fields, json: String, simple: impl FnOnce()) -> Result<(), Failure> {
    match session.options.format {
        Format::Simple => simple(),
        Format::Json => output::line(json),
        Format::Fields => output::raw(fields.text.as_bytes()),
        other @ (Format::Table | Format::Protobuf) => return Err(other.unsupported()),
    }
    Ok(())
}

fn parse_id(text: &str) -> Result<i64, Failure> {
    text::parse_i64(text, 16)
        .map_err(|reason| Failure::arguments(format!("bad lease ID arg ({reason}), expecting ID in Hex")))
}

async fn grant(session: &Session, line: &Line) -> Result<(), Failure> {
    let [ttl] = line.expect_words("lease grant command needs TTL argument")?;
    let ttl = text::parse_i64(ttl, 10).map_err(|reason| Failure::arguments(format!("bad TTL ({reason})")))?;
    let mut client = session.client.lease.clone();
    let answer = session.call(client.lease_grant(session.request(LeaseGrantRequest { ttl, id: 0 }))).await;
    let answer =
        answer.map_err(|failure| Failure::error(format!("failed to grant lease ({})", failure.text)))?;
    let mut fields = Fields::default();
    fields.header(answer.header.as_ref());
    fields.value("ID", answer.id);
    fields.value("TTL", answer.ttl);
    let error = json::string(&answer.error);
    let json = flat(
        answer.header.as_ref(),
        &format!("\"ID\":{},\"TTL\":{},\"Error\":{error}", answer.id, answer.ttl),
    );
    print(session, fields, json, || {
        output::line(format!("lease {:016x} granted with TTL({}s)", answer.id, answer.ttl));
    })
}

async fn revoke(session: &Session, line: &Line) -> Result<(), Failure> {
    let [id] = line.expect_words("lease revoke command needs 1 argument")?;
    let id = parse_id(id)?;
    let mut client = session.client.lease.clone();
    let answer = session.call(client.lease_revoke(session.request(LeaseRevokeRequest { id }))).await;
    let answer =
        answer.map_err(|failure| Failure::error(format!("failed to revoke lease ({})", failure.text)))?;
    session.show(
        "LeaseRevokeResponse",
        &answer,
        |fields, answer| fields.header(answer.header.as_ref()),
        |_| {
            output::line(format!("lease {id:016x} revoked"));
        },
    )
}

async fn time_to_live(session: &Session, line: &Line) -> Result<(), Failure> {
    let [id] = line.expect_words("lease timetolive command needs lease ID as argument")?;
    let (id, keys) = (parse_id(id)?, line.has("keys"));
    let mut client = session.client.lease.clone();
    let request = LeaseTimeToLiveRequest { id, keys };
    let answer = match session.call(client.lease_time_to_live(session.request(request))).await {
        // Like etcd's client, report a missing lease with a TTL of -1.
        Err(failure) if failure.text == "etcdserver: requested lease not found" => {
            LeaseTimeToLiveResponse { id, ttl: -1, ..Default::default() }
        }
        other => other?,
    };
    let mut fields = Fields::default();
    fields.header(answer.header.as_ref());
    fields.value("ID", answer.id);
    fields.value("TTL", answer.ttl);
    fields.value("GrantedTTL", answer.granted_ttl);
    answer.keys.iter().for_each(|key| fields.quoted("Key", key));
    let listed: Vec<String> = answer.keys.iter().map(|key| json::string(&json::base64(key))).collect();
    let listed = if listed.is_empty() { "null".to_owned() } else { format!("[{}]", listed.join(",")) };
    let rest = format!(
        "\"id\":{},\"ttl\":{},\"granted-ttl\":{},\"keys\":{listed}",
        answer.id, answer.ttl, answer.granted_ttl
    );
    let json = flat(answer.header.as_ref(), &rest);
    print(session, fields, json, || print_time_to_live(&answer, keys))
}

fn print_time_to_live(answer: &LeaseTimeToLiveResponse, keys: bool) {
    if answer.granted_ttl == 0 && answer.ttl == -1 {
        return output::line(format!("lease {:016x} already expired", answer.id));
    }
    let mut text = format!(
        "lease {:016x} granted with TTL({}s), remaining({}s)",
        answer.id, answer.granted_ttl, answer.ttl
    )
    .into_bytes();
    if keys {
        text.extend_from_slice(b", attached keys([");
        text.extend_from_slice(
            &answer.keys.iter().map(Bytes::as_ref).collect::<Vec<&[u8]>>().join(&b" "[..]),
        );
        text.extend_from_slice(b"])");
    }
    output::line(text);
}

async fn list(session: &Session) -> Result<(), Failure> {
    let mut client = session.client.lease.clone();
    let answer = session.call(client.lease_leases(session.request(LeaseLeasesRequest {}))).await?;
    let mut fields = Fields::default();
    fields.header(answer.header.as_ref());
    answer.leases.iter().for_each(|lease| fields.value("ID", lease.id));
    let listed: Vec<String> = answer.leases.iter().map(|lease| format!("{{\"id\":{}}}", lease.id)).collect();
    let json = flat(answer.header.as_ref(), &format!("\"leases\":[{}]", listed.join(",")));
    print(session, fields, json, || {
        output::line(format!("found {} leases", answer.leases.len()));
        answer.leases.iter().for_each(|lease| output::line(format!("{:016x}", lease.id)));
    })
}

async fn keep_alive(session: &Session, line: &Line) -> Result<(), Failure> {
    let [id] = line.expect_words("lease keep-alive command needs lease ID as argument")?;
    let id = parse_id(id)?;
    if line.has("once") {
        let answer =
            session.call(async { session_lease::renew_once(session, id).await.map(Response::new) }).await;
        let answer = answer.map_err(|failure| Failure::connection(failure.text))?;
        return match answer {
            Some(answer) if answer.ttl > 0 => print_renewed(session, &answer),
            Some(_) => Err(Failure::connection("etcdserver: requested lease not found")),
            None => Err(Failure::connection("the stream to the server ended")),
        };
    }
    // The TTL is unknown until the first answer.
    let mut expiry = LeaseExpiry::new(FIRST_RENEWAL_S_MAX);
    loop {
        let answer = expiry.renew(session, id).await;
        let Some(answer) = answer.map_err(|status| Failure::connection(session.failed(&status).text))? else {
            output::line(format!("lease {id:016x} expired or revoked."));
            return Ok(());
        };
        print_renewed(session, &answer)?;
        tokio::time::sleep(expiry.ttl / 3).await;
    }
}

fn print_renewed(session: &Session, answer: &LeaseKeepAliveResponse) -> Result<(), Failure> {
    let mut fields = Fields::default();
    fields.header(answer.header.as_ref());
    fields.value("ID", answer.id);
    fields.value("TTL", answer.ttl);
    let json = flat(answer.header.as_ref(), &format!("\"ID\":{},\"TTL\":{}", answer.id, answer.ttl));
    print(session, fields, json, || {
        output::line(format!("lease {:016x} keepalived with TTL({})", answer.id, answer.ttl));
    })
}
