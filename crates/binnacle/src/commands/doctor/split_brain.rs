//! Whether a second cluster with the same CA serves, as after a restore. Nodes and clients would accept either.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use machines::ancestry::Ancestry;
use machines::service::holdings::Holdings;

use super::Answer;
use super::Finding::{self, Problem};
use crate::commands::member::{Cluster, Member};

/// Former machines are usually gone, and each run waits for them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const REMEDY: &str = "choose one of the two clusters, and shut down all members of the other; see \"Split \
                                 brain\" in docs/guides/disaster-recovery.md";

pub(super) async fn check(cluster: &Cluster, members: &[Member], answers: &[(&str, Answer)]) -> Vec<Finding> {
    let all: Vec<(&str, &Holdings)> =
        answers.iter().filter_map(|(name, answer)| Some((*name, answer.report.holdings.as_ref()?))).collect();

    let mut former: BTreeSet<&String> = all.iter().flat_map(|(_, own)| &own.former_servers).collect();
    former.retain(|url| members.iter().all(|member| member.api != **url));
    let probes = former.into_iter().map(async |url| {
        let client = cluster.through(vec![url.clone()]).ok()?.client.with_timeout(PROBE_TIMEOUT);
        let (status, headers) = client.probe("/readyz").await.ok()?;
        // A member may have another name for the same address now.
        let is_own = Ancestry::from_headers(&headers)
            .is_some_and(|theirs| all.iter().any(|(_, own)| own.lineage == theirs.lineage));
        (status.is_success() && !is_own)
            .then(|| format!("a former member still serves another cluster at {url}"))
    });

    let called = all.iter().filter(|(_, own)| own.hears_foreign_leader);
    let called = called.map(|(name, _)| format!("the leader of another cluster counts {name} as its member"));
    let serving = join_all(probes).await.into_iter().flatten();
    serving.chain(called).map(|what| Problem(format!("split brain: {what}"), REMEDY.to_owned())).collect()
}
