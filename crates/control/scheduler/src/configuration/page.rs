//! The effective configuration, including defaults, for `/configz`.

use apimachinery::Value;
use serde_json::json;

use super::{API_VERSION, Settings};
use crate::extender::Extender;
use crate::profile::{EnabledPlugin, Profile};

impl Settings {
    /// `{"componentconfig": …}`, as kube-scheduler answers.
    pub(crate) fn to_value(&self) -> Value {
        let election = match &self.election {
            None => json!({"leaderElect": false}),
            Some(election) => json!({
                "leaderElect": true,
                "resourceLock": "leases",
                "resourceNamespace": election.namespace,
                "resourceName": election.name,
                "leaseDuration": format!("{}s", election.lease_duration.as_secs()),
                "renewDeadline": format!("{}s", election.renew_deadline.as_secs()),
                "retryPeriod": format!("{}s", election.retry_period.as_secs()),
            }),
        };
        let mut connection = json!({"contentType": "application/json"});
        if let Some(rate) = self.request_rate {
            connection["qps"] = json!(rate.per_second);
            connection["burst"] = json!(rate.burst);
        }
        json!({"componentconfig": {
            "apiVersion": API_VERSION,
            "kind": "KubeSchedulerConfiguration",
            "parallelism": 1,
            "podInitialBackoffSeconds": self.backoff_s_first,
            "podMaxBackoffSeconds": self.backoff_s_max,
            "delayCacheUntilActive": true,
            "leaderElection": election,
            "clientConnection": connection,
            "profiles": self.profiles.iter().map(profile).collect::<Vec<_>>(),
            "extenders": self.extenders.iter().map(extender).collect::<Vec<_>>(),
        }})
    }
}

fn profile(profile: &Profile) -> Value {
    let plugin = |enabled: &EnabledPlugin| match enabled.weight {
        0 => json!({"name": enabled.plugin.name()}),
        weight => json!({"name": enabled.plugin.name(), "weight": weight}),
    };
    let at = |runs: &dyn Fn(&EnabledPlugin) -> bool| -> Vec<Value> {
        profile.plugins.iter().filter(|enabled| runs(enabled)).map(plugin).collect()
    };
    let everything = json!([{"name": "*"}]);
    let mut plugins = json!({
        "filter": {"enabled": at(&|enabled| enabled.filters), "disabled": everything},
        "score": {"enabled": at(&|enabled| enabled.weight > 0), "disabled": everything},
    });
    if profile.preemption.is_none() {
        plugins["postFilter"] = json!({"disabled": [{"name": "DefaultPreemption"}]});
    }
    json!({
        "schedulerName": profile.scheduler_name,
        "percentageOfNodesToScore": profile.percentage_of_nodes_to_score,
        "plugins": plugins,
    })
}

fn extender(extender: &Extender) -> Value {
    json!({
        "urlPrefix": extender.url,
        "filterVerb": extender.filter_verb,
        "prioritizeVerb": extender.prioritize_verb,
        "preemptVerb": extender.preempt_verb,
        "bindVerb": extender.bind_verb,
        "weight": extender.weight,
        "nodeCacheCapable": extender.node_cache_capable,
        "ignorable": extender.ignorable,
    })
}
