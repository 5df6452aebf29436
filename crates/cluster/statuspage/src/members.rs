//! The store's members, as each of them describes itself.
//!
//! Answers are kept for a second, so that many open pages ask the members once. Not here: who may see them (lib.rs).

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;
use wire::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};

const TIMEOUT: Duration = Duration::from_secs(2);
const FRESH: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error(transparent)]
    Connect(#[from] wire::ConnectError),
    #[error("{message}")]
    Refused { message: String },
    #[error("no member of the store answers")]
    ListTimedOut,
    #[error("no answer")]
    StatusTimedOut,
}

/// Where the API server of `binnacle up` or `local-cluster` gives the same description.
pub const MEMBERS_PATH: &str = "/binnacle/v1/members";

/// Asks the store for its members, and each of them for its state.
pub struct Members {
    endpoints: Vec<String>,
    tls: Option<wire::ClientTls>,
    last: Mutex<Option<(Instant, Value)>>,
}

impl Members {
    /// `endpoints` are client URLs. Without any there are no members.
    pub fn new(endpoints: Vec<String>) -> Members {
        Members { endpoints, tls: None, last: Mutex::new(None) }
    }

    /// For members whose URLs begin with `https`.
    #[must_use]
    pub fn with_tls(self, tls: Option<wire::ClientTls>) -> Members {
        Members { tls, ..self }
    }

    /// `{"members": [...]}`, or `{"error": TEXT}` if no member answers.
    pub async fn describe(&self) -> Value {
        let mut last = self.last.lock().await;
        if let Some((_, value)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return value.clone();
        }
        let value = match self.list().await {
            Ok(members) => {
                let described: Vec<_> =
                    members.into_iter().map(|member| status(member, self.tls.clone())).collect();
                json!({"members": join_all(described).await})
            }
            Err(error) => json!({"error": error.to_string()}),
        };
        *last = Some((Instant::now(), value.clone()));
        value
    }

    async fn list(&self) -> Result<Vec<Member>, AskError> {
        if self.endpoints.is_empty() {
            return Ok(Vec::new());
        }
        let listed = tokio::time::timeout(TIMEOUT, list(connect(&self.endpoints, self.tls.clone())?)).await;
        listed.unwrap_or(Err(AskError::ListTimedOut))
    }
}

/// Boxed, like `ask`: the compiler cannot prove inside other async functions that the future is `Send`.
fn list(mut client: wire::Client) -> BoxFuture<'static, Result<Vec<Member>, AskError>> {
    Box::pin(async move {
        // Not linearizable, so that the page shows the members while they have no leader.
        match client.cluster.member_list(MemberListRequest { linearizable: false }).await {
            Ok(answer) => Ok(answer.into_inner().members),
            Err(status) => Err(AskError::Refused { message: status.message().to_owned() }),
        }
    })
}

fn ask(mut client: wire::Client) -> BoxFuture<'static, Result<StatusResponse, AskError>> {
    Box::pin(async move {
        match client.maintenance.status(StatusRequest {}).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => Err(AskError::Refused { message: status.message().to_owned() }),
        }
    })
}

fn connect(endpoints: &[String], tls: Option<wire::ClientTls>) -> Result<wire::Client, AskError> {
    let transport = wire::Transport::connect(endpoints, tls, TIMEOUT)?;
    Ok(wire::Client::new(transport))
}

async fn status(member: Member, tls: Option<wire::ClientTls>) -> Value {
    let mut described = json!({
        "name": member.name,
        "id": format!("{:x}", member.id),
        "url": member.client_ur_ls.first(),
        "learner": member.is_learner,
    });
    let answer = match connect(&member.client_ur_ls, tls) {
        Ok(client) => tokio::time::timeout(TIMEOUT, ask(client)).await,
        Err(error) => Ok(Err(error)),
    };
    let answer = answer.unwrap_or(Err(AskError::StatusTimedOut));
    match answer {
        Ok(status) => {
            for (field, value) in [
                ("leader", json!(status.leader == member.id)),
                ("hasLeader", json!(status.leader != 0)),
                ("term", json!(status.raft_term)),
                ("index", json!(status.raft_index)),
                ("applied", json!(status.raft_applied_index)),
                ("bytes", json!(status.db_size)),
                ("bytesInUse", json!(status.db_size_in_use)),
                ("quota", json!(status.db_size_quota)),
                ("version", json!(status.version)),
                ("alarms", json!(status.errors)),
                ("revision", json!(status.header.map(|header| header.revision))),
            ] {
                described[field] = value;
            }
        }
        Err(error) => described["error"] = json!(error.to_string()),
    }
    described
}
