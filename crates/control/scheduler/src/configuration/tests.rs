//! Configuration files: what they switch, and what is refused.

use super::*;

fn parse(rest: &str) -> Result<Settings, String> {
    let text = format!("apiVersion: {API_VERSION}\nkind: KubeSchedulerConfiguration\n{rest}");
    Settings::parse(text.as_bytes()).map_err(|error| error.to_string())
}

/// `Name` for a plugin that filters, `Name*3` for one that scores.
fn plugins(profile: &Profile) -> String {
    let describe = |enabled: &crate::profile::EnabledPlugin| {
        let name = enabled.plugin.name();
        match (enabled.filters, enabled.weight) {
            (_, 0) => name.to_owned(),
            (true, weight) => format!("{name}*{weight}"),
            (false, weight) => format!("({name})*{weight}"),
        }
    };
    profile.plugins.iter().map(describe).collect::<Vec<_>>().join(" ")
}

#[test]
fn profiles_switch_plugins_and_weights() {
    for (points, expected) in [
        (
            "{multiPoint: {disabled: [{name: '*'}], enabled: [{name: SchedulingGates}, {name: PrioritySort}, \
             {name: DefaultBinder}, {name: NodeResourcesFit, weight: 7}, {name: NodeName}]}}",
            "NodeName NodeResourcesFit*7",
        ),
        (
            "{score: {disabled: [{name: '*'}], enabled: [{name: ImageLocality}]}, \
             filter: {disabled: [{name: '*'}], enabled: [{name: NodePorts}, {name: NodeName}]}}",
            "NodePorts NodeName (ImageLocality)*1",
        ),
    ] {
        let settings = parse(&format!("profiles: [{{plugins: {points}}}]")).unwrap();
        assert_eq!(plugins(&settings.profiles[0]), expected);
    }
    let settings =
        parse("profiles: [{schedulerName: a}, {schedulerName: b, percentageOfNodesToScore: 7}]").unwrap();
    let names: Vec<_> = settings
        .profiles
        .iter()
        .map(|profile| (profile.scheduler_name.as_str(), profile.percentage_of_nodes_to_score))
        .collect();
    assert_eq!(names, [("a", 0), ("b", 7)]);
    assert_eq!(plugins(&settings.profiles[0]), plugins(&Profile::new("")));
}

#[test]
fn general_settings_are_taken_over() {
    let settings = parse(
        "podInitialBackoffSeconds: 2\npodMaxBackoffSeconds: 30\npercentageOfNodesToScore: 50\n\
         leaderElection: {leaderElect: true, leaseDuration: 30s, resourceName: mine}\n\
         clientConnection: {kubeconfig: /k, qps: 20.5}\n\
         extenders: [{urlPrefix: 'http://127.0.0.1:1/a/', filterVerb: filter, httpTimeout: 1s, nodeCacheCapable: true}]",
    )
    .unwrap();
    assert_eq!((settings.backoff_s_first, settings.backoff_s_max), (2, 30));
    assert_eq!(settings.profiles[0].percentage_of_nodes_to_score, 50);
    let election = settings.election.unwrap();
    assert_eq!((election.name.as_str(), election.lease_duration.as_secs()), ("mine", 30));
    assert_eq!(settings.kubeconfig.unwrap(), PathBuf::from("/k"));
    assert_eq!(settings.request_rate, Some(RequestRate { per_second: 20.5, burst: 100.0 }));
    assert_eq!((settings.extenders[0].path.as_str(), settings.extenders[0].node_cache_capable), ("/a", true));
    assert!(parse("leaderElection: {leaderElect: false}").unwrap().election.is_none());
}

#[test]
fn what_would_have_no_effect_is_refused() {
    for (text, expected) in [
        ("podMaxBackofSeconds: 3", "unknown field \"podMaxBackofSeconds\""),
        (
            "percentageOfNodesToScore: 101",
            "percentageOfNodesToScore: Invalid value: 101: not in valid range [0-100]",
        ),
        ("parallelism: 16", "parallelism: not built: a decision runs on one thread, leave it out or say 1"),
        (
            "profiles: [{plugins: {score: {enabled: [{name: Mine}]}}}]",
            "profiles[0].plugins.score.enabled[0].name: Invalid value: \"Mine\": there is no plugin of this name",
        ),
        (
            "profiles: [{plugins: {bind: {disabled: [{name: '*'}]}}}]",
            "profiles[0].plugins.bind: Invalid value: {\"disabled\":[{\"name\":\"*\"}]}: every profile needs DefaultBinder",
        ),
        (
            "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: Best}}}]}]",
            "profiles[0].pluginConfig[0].args.scoringStrategy.type: Invalid value: \"Best\": supported values: \
             \"LeastAllocated\", \"MostAllocated\", \"RequestedToCapacityRatio\"",
        ),
        (
            "profiles: [{pluginConfig: [{name: PodTopologySpread, args: {defaultConstraints: [{maxSkew: 1}]}}]}]",
            "profiles[0].pluginConfig[0].args.defaultingType: Invalid value: : when .defaultConstraints are not empty",
        ),
        ("profiles: [{}, {}]", "profiles[0].schedulerName: Required value"),
        (
            "extenders: [{urlPrefix: 'http://127.0.0.1:1', prioritizeVerb: p}]",
            "extenders[0].weight: Invalid value: : must have a positive weight applied to it",
        ),
        (
            "clientConnection: {contentType: application/vnd.kubernetes.protobuf}",
            "clientConnection.contentType: not built: only application/json is spoken",
        ),
    ] {
        assert_eq!(parse(text).map(drop).unwrap_err(), expected);
    }
    let other = Settings::parse(b"apiVersion: v1\nkind: Pod").unwrap_err().to_string();
    assert_eq!(other, format!("want {API_VERSION} KubeSchedulerConfiguration, got v1 Pod"));
}
