//! Passes openraft's refusal of a write to the proposer.

use std::sync::Arc;

use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::raft::ClientWriteResult;

use super::TypeConfig;
use crate::waiters::{Outcome, Refusal, Waiters};

/// openraft calls this when it has processed a write. Success needs no action, because local apply completes the
/// waiter. A refusal must reach the proposer: a local waiter, or the follower at the other end of a forward stream.
pub(crate) struct WriteResponder<T> {
    id: u64,
    refused: RefusalReceiver,
    classify: fn(&T) -> Option<Outcome>,
}

#[derive(Clone)]
pub(crate) enum RefusalReceiver {
    Local(Arc<Waiters>),
    Remote(tokio::sync::mpsc::UnboundedSender<(u64, Refusal)>),
}

pub(crate) type WriteResult = ClientWriteResult<TypeConfig>;

pub(crate) fn write_responder(id: u64, refused: RefusalReceiver) -> WriteResponder<WriteResult> {
    WriteResponder { id, refused, classify: classify_write }
}

fn classify_write(result: &WriteResult) -> Option<Outcome> {
    match result {
        Ok(_) => None,
        Err(ClientWriteError::ForwardToLeader(forward)) => match forward.reason {
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer | ForwardReason::LeaseExpired => {
                Some(Outcome::Refused)
            }
        },
        Err(ClientWriteError::LogEntryDiscarded(_)) => Some(Outcome::Unknown),
        // These errors do not occur for normal writes; nothing was appended.
        Err(ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
            Some(Outcome::Refused)
        }
    }
}

impl<T: openraft::OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for WriteResponder<T>
{
    fn on_complete(self, result: T) {
        let Some(outcome) = (self.classify)(&result) else { return };
        match self.refused {
            RefusalReceiver::Local(waiters) => waiters.complete(self.id, outcome),
            RefusalReceiver::Remote(sender) => {
                let refusal = match outcome {
                    Outcome::Applied(_) => return,
                    Outcome::Refused => Refusal::NotLeader,
                    Outcome::TooManyRequests => Refusal::TooManyRequests,
                    Outcome::Unknown => Refusal::Unknown,
                };
                // If the stream is closed, the follower and its waiters are gone.
                let _ = sender.send((self.id, refusal));
            }
        }
    }
}
