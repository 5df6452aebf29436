//! Tests of the API checkers: they accept a correct run and detect every kind of error.
//!
//! The correct run is written by hand, and each test case changes it in one place.

use faults::api::history::{
    Attempt, Change, Facts, Increment, Node, Object, Observed, Outcome, Received, Stream, Toggle,
};
use faults::api::informers::{self, InformerChange, InformerRecord};
use faults::api::record::{About, Recording};
use faults::api::truth::Truth;
use faults::api::{counters, judge, placement, rights, rollouts, truth};
use faults::history::Violation;
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;

fn object(name: &str, version: u64, facts: Facts) -> Object {
    Object { name: name.to_owned(), uid: format!("uid-{name}"), version, digest: version + 1_000, facts }
}

fn counter(version: u64, count: u64, writer: u64) -> Object {
    object("counter", version, Facts::Counter { count, writer })
}

fn pod(name: &str, version: u64, node: Option<&str>, cpu_m: u64, disk: Option<&str>) -> Object {
    let (node, disk) = (node.map(str::to_owned), disk.map(str::to_owned));
    let facts = Facts::Pod { node, cpu_m, disk, phase: "Pending".to_owned(), deleting: false };
    object(name, version, facts)
}

fn event(change: Change, object: Object) -> Received {
    let at_ns = object.version * SECOND;
    Received::Event { change, object, at_ns }
}

fn stream(member: usize, plural: &str, told: Vec<Received>) -> Stream {
    Stream { member, plural: plural.to_owned(), told, resumed: 0 }
}

fn increment(writer: u64, read: (u64, u64), outcome: Outcome) -> Increment {
    let at = match outcome {
        Outcome::Done(version) => version,
        _ => read.0 + 1,
    };
    Increment {
        client: 0,
        member: 0,
        name: "counter".to_owned(),
        read_call_ns: at * SECOND - 3,
        read_version: read.0,
        read_count: read.1,
        writer,
        call_ns: at * SECOND - 2,
        return_ns: at * SECOND - 1,
        outcome,
    }
}

/// Versions: 10 creates the counter, 11 a, 12 b, 13 unknown outcome that took effect, 14 c; pods 20 to 27; bindings:
/// 30 created, 31 deleted, 32 created again. Member 0 watches all the time; member 1 was restarted and lists again at
/// 12, 22 and 30.
struct Run {
    configmaps: Vec<Stream>,
    increments: Vec<Increment>,
    pods: Vec<Stream>,
    nodes: Vec<Node>,
    bindings: Vec<Stream>,
    toggles: Vec<Toggle>,
    observed: Vec<Observed>,
    attempts: Vec<Attempt>,
}

fn streams(plural: &str, base: u64, events: &[(Change, Object)], again: u64) -> Vec<Stream> {
    let all = events.iter().map(|(change, object)| event(*change, object.clone()));
    let empty = || Received::List { version: base, at_ns: SECOND, objects: Vec::new() };
    let mut second = vec![empty(), event(events[0].0, events[0].1.clone())];
    let mut state: Vec<Object> = Vec::new();
    for (change, object) in events.iter().filter(|(_, object)| object.version <= again) {
        state.retain(|other| other.name != object.name);
        if *change != Change::Deleted {
            state.push(object.clone());
        }
    }
    second.push(Received::List { version: again, at_ns: again * SECOND, objects: state });
    second.push(Received::Bookmark { version: again });
    second.extend(
        all.clone().filter(|told| matches!(told, Received::Event { object, .. } if object.version > again)),
    );
    vec![stream(0, plural, std::iter::once(empty()).chain(all).collect()), stream(1, plural, second)]
}

fn correct() -> Run {
    use Change::{Added, Deleted, Modified};
    let counts = [
        (Added, counter(10, 0, 0)),
        (Modified, counter(11, 1, 1)),
        (Modified, counter(12, 2, 2)),
        (Modified, counter(13, 3, 3)),
        (Modified, counter(14, 4, 5)),
    ];
    let pods = [
        (Added, pod("a", 20, None, 600, None)),
        (Modified, pod("a", 21, Some("one"), 600, None)),
        (Added, pod("b", 22, None, 600, None)),
        (Added, pod("c", 23, None, 100, Some("ssd"))),
        (Modified, pod("c", 24, Some("two"), 100, Some("ssd"))),
        (Deleted, pod("a", 25, Some("one"), 600, None)),
        (Modified, pod("b", 26, Some("one"), 600, None)),
        (Modified, pod("b", 27, Some("one"), 600, None)),
    ];
    let bindings = [
        (Added, object("ana", 30, Facts::Binding { grant: 1 })),
        (Deleted, object("ana", 31, Facts::Binding { grant: 1 })),
        (Added, object("ana", 32, Facts::Binding { grant: 2 })),
    ];
    let node = |name: &str, cpu_m, pods, disk: Option<&str>, cordoned| Node {
        name: name.to_owned(),
        cpu_m,
        pods,
        disk: disk.map(str::to_owned),
        cordoned,
    };
    let toggle = |grant, gives, at_s| Toggle { grant, gives, call_ns: at_s * SECOND - SECOND / 2 };
    let attempt = |member, at_s: u64, allowed| Attempt {
        member,
        call_ns: at_s * SECOND + SECOND / 4,
        return_ns: at_s * SECOND + SECOND / 3,
        allowed,
    };
    Run {
        configmaps: streams("configmaps", 9, &counts, 12),
        increments: vec![
            increment(1, (10, 0), Outcome::Done(11)),
            increment(2, (11, 1), Outcome::Done(12)),
            increment(3, (12, 2), Outcome::Unknown("no answer".to_owned())),
            increment(4, (12, 2), Outcome::Refused("conflict".to_owned())),
            increment(5, (13, 3), Outcome::Done(14)),
            increment(6, (14, 4), Outcome::Unknown("no answer".to_owned())),
        ],
        pods: streams("pods", 19, &pods, 22),
        nodes: vec![
            node("one", 1_000, 2, None, false),
            node("two", 1_000, 2, Some("ssd"), false),
            node("three", 9_000, 9, Some("ssd"), true),
        ],
        bindings: streams("rolebindings", 29, &bindings, 30),
        toggles: vec![toggle(1, true, 30), toggle(1, false, 31), toggle(2, true, 32)],
        observed: vec![Observed { member: 0, version: 29, at_ns: 29 * SECOND }],
        attempts: vec![
            attempt(0, 29, false),
            attempt(0, 30, true),
            attempt(0, 31, false),
            attempt(1, 31, false),
            attempt(0, 32, true),
        ],
    }
}

fn decide(run: &Run) -> [Result<usize, String>; 4] {
    let sentence = |violation: Violation| violation.sentence;
    let checked = |streams: &[Stream], end| {
        let streams: Vec<&Stream> = streams.iter().collect();
        let truth = Truth::merged(None, &streams)?;
        truth::check(&truth, &streams, end).map(|events| (truth, events)).map_err(sentence)
    };
    let all = |run: &Run| {
        let (_, one) = checked(&run.configmaps, 14)?;
        let (_, two) = checked(&run.pods, 27)?;
        let (_, three) = checked(&run.bindings, 32)?;
        Ok::<usize, String>(one + two + three)
    };
    let truth = |streams: &[Stream]| Truth::merged(None, &streams.iter().collect::<Vec<_>>());
    let mut observed = rights::observed(&run.bindings.iter().collect::<Vec<_>>());
    observed.extend(&run.observed);
    [
        all(run),
        truth(&run.configmaps).and_then(|truth| counters::check(&truth, &run.increments).map_err(sentence)),
        truth(&run.pods).and_then(|truth| placement::check(&truth, &run.nodes)),
        truth(&run.bindings).and_then(|truth| {
            rights::check(&truth, &run.toggles, &observed, &run.attempts).map_err(sentence)
        }),
    ]
}

#[test]
fn a_correct_run_is_accepted() {
    assert_eq!(decide(&correct()), [Ok(28), Ok(6), Ok(3), Ok(5)]);
}

/// Changes a version in both members' streams, so that only the checker of that kind can detect it.
fn in_both(streams: &mut [Stream], version: u64, change: impl Fn(&mut Object)) {
    for stream in streams {
        for told in &mut stream.told {
            match told {
                Received::Event { object, .. } if object.version == version => change(object),
                Received::List { objects, .. } => {
                    objects.iter_mut().filter(|object| object.version == version).for_each(&change);
                }
                _ => {}
            }
        }
    }
}

fn place(streams: &mut [Stream], version: u64, on: &str) {
    in_both(streams, version, |object| {
        if let Facts::Pod { node, .. } = &mut object.facts {
            *node = Some(on.to_owned());
        }
    });
}

type Mutation = (&'static str, fn(&mut Run));

#[test]
fn every_error_of_a_watch_is_found() {
    let mutations: [Mutation; 10] = [
        ("an event is left out", |run| drop(run.configmaps[0].told.remove(3))),
        ("the last event never comes", |run| drop(run.configmaps[0].told.pop())),
        ("an event comes twice", |run| {
            let told = run.configmaps[0].told[3].clone();
            run.configmaps[0].told.insert(4, told);
        }),
        ("two events change places", |run| run.configmaps[0].told.swap(3, 4)),
        ("one member returns another object", |run| {
            if let Received::Event { object, .. } = &mut run.configmaps[1].told[5] {
                object.digest += 1;
            }
        }),
        ("a list lacks an object", |run| {
            if let Received::List { objects, .. } = &mut run.pods[1].told[2] {
                drop(objects.pop());
            }
        }),
        ("a list shows an old object", |run| {
            if let Received::List { objects, .. } = &mut run.configmaps[1].told[2] {
                objects[0] = counter(11, 1, 1);
            }
        }),
        ("a restarted server lists an older state than the previous process sent", |run| {
            if let Received::List { version, .. } = &mut run.bindings[1].told[2] {
                *version = 29;
            }
        }),
        ("a bookmark is ahead of the events", |run| {
            run.pods[0].told.insert(3, Received::Bookmark { version: 23 });
        }),
        ("an object that is there is added", |run| {
            for stream in &mut run.pods {
                for told in &mut stream.told {
                    if let Received::Event { change, object, .. } = told
                        && object.version == 26
                    {
                        *change = Change::Added;
                    }
                }
            }
        }),
    ];
    for (name, mutation) in mutations {
        let mut run = correct();
        mutation(&mut run);
        assert!(decide(&run)[0].is_err(), "believed: {name}");
    }
}

#[test]
fn every_lost_update_is_found() {
    let mutations: [Mutation; 7] = [
        ("an update was made on what had been replaced", |run| {
            in_both(&mut run.configmaps, 14, |object| object.facts = Facts::Counter { count: 3, writer: 5 });
            run.increments[4].read_version = 12;
        }),
        ("an acknowledged update is nowhere", |run| {
            run.increments.push(increment(7, (14, 4), Outcome::Done(15)));
        }),
        ("a refused update happened", |run| {
            run.increments[2].outcome = Outcome::Refused("conflict".to_owned());
        }),
        ("an update was acknowledged at another version", |run| {
            run.increments[4].outcome = Outcome::Done(13);
        }),
        ("an update happened twice", |run| {
            in_both(&mut run.configmaps, 14, |object| object.facts = Facts::Counter { count: 4, writer: 3 });
        }),
        ("an update that no client made", |run| {
            in_both(&mut run.configmaps, 14, |object| object.facts = Facts::Counter { count: 4, writer: 9 });
        }),
        ("a read shows what was before an acknowledged update", |run| {
            run.increments[5].read_version = 11;
        }),
    ];
    for (name, mutation) in mutations {
        let mut run = correct();
        mutation(&mut run);
        assert!(decide(&run)[1].is_err(), "believed: {name}");
    }
}

#[test]
fn every_wrong_placement_is_found() {
    let mutations: [Mutation; 6] = [
        ("a pod moves", |run| place(&mut run.pods, 27, "two")),
        ("a pod gets a node that is full", |run| {
            // b is bound while a still exists.
            in_both(&mut run.pods, 22, |object| {
                object.facts = pod("b", 22, Some("one"), 600, None).facts;
            });
        }),
        ("a node gets more pods than it takes", |run| run.nodes[0].pods = 0),
        ("a pod gets a node without its disk", |run| place(&mut run.pods, 24, "one")),
        ("a pod gets a node that takes none", |run| place(&mut run.pods, 24, "three")),
        ("a pod gets a node that is not there", |run| place(&mut run.pods, 24, "four")),
    ];
    for (name, mutation) in mutations {
        let mut run = correct();
        mutation(&mut run);
        assert!(decide(&run)[2].is_err(), "believed: {name}");
    }
}

#[test]
fn every_authorization_with_an_old_state_is_found() {
    let mutations: [Mutation; 4] = [
        ("allowed after the member had sent the revocation", |run| run.attempts[2].allowed = true),
        ("denied after the member had sent the grant", |run| run.attempts[1].allowed = false),
        ("allowed before the grant was requested", |run| run.attempts[0].allowed = true),
        ("a right that was never granted", |run| {
            in_both(&mut run.bindings, 32, |object| object.facts = Facts::Binding { grant: 7 });
        }),
    ];
    for (name, mutation) in mutations {
        let mut run = correct();
        mutation(&mut run);
        assert!(decide(&run)[3].is_err(), "believed: {name}");
    }
}

/// A revoked right may still be granted by a member that has not sent the revocation to any client.
#[test]
fn a_member_that_has_not_shown_a_change_may_decide_without_it() {
    let mut run = correct();
    run.attempts[3].allowed = true;
    run.bindings[1].told.truncate(4);
    let streams: Vec<&Stream> = run.bindings.iter().collect();
    let truth = Truth::merged(None, &streams).unwrap();
    assert_eq!(rights::check(&truth, &run.toggles, &rights::observed(&streams), &run.attempts), Ok(5));
}

#[test]
fn objects_that_were_never_in_the_store_are_found() {
    let run = correct();
    let mut store = run.configmaps[0].clone();
    let streams: Vec<&Stream> = run.configmaps.iter().collect();
    Truth::merged(Some(&store), &streams).unwrap();
    store.told.pop();
    assert!(Truth::merged(Some(&store), &streams).is_err());
}

/// Informers of pods. Member 1 did not answer from version 22 to 25, so its informer received only the differences.
fn informed() -> Vec<InformerRecord> {
    let applied = |object: Object, old| InformerChange::Applied { object, old, at_ns: SECOND };
    let (a, b) = (
        |version, node| pod("a", version, node, 600, None),
        |version, node| pod("b", version, node, 600, None),
    );
    let c = |version, node| pod("c", version, node, 100, Some("ssd"));
    let one = Some("one");
    let informed = |member, heard| InformerRecord { member, plural: "pods".to_owned(), heard };
    vec![
        informed(
            0,
            vec![
                InformerChange::Synced { at_ns: SECOND },
                applied(a(20, None), None),
                applied(a(21, one), Some(20)),
                applied(b(22, None), None),
                applied(c(23, None), None),
                applied(c(24, Some("two")), Some(23)),
                InformerChange::Deleted { object: a(25, one), at_ns: SECOND },
                applied(b(26, one), Some(22)),
                applied(b(27, one), Some(26)),
            ],
        ),
        informed(
            1,
            vec![
                applied(a(21, one), None),
                InformerChange::Synced { at_ns: SECOND },
                applied(c(24, Some("two")), None),
                applied(b(26, one), None),
                InformerChange::Deleted { object: a(21, one), at_ns: SECOND },
                applied(b(27, one), Some(26)),
            ],
        ),
    ]
}

fn check_informers(informers: &[InformerRecord]) -> Result<usize, Violation> {
    let run = correct();
    let truth = Truth::merged(None, &run.pods.iter().collect::<Vec<_>>())?;
    informers::check(&truth, &informers.iter().collect::<Vec<_>>(), 27)
}

#[test]
fn every_error_of_an_informer_is_found() {
    assert_eq!(check_informers(&informed()), Ok(15));
    type Mutation = (&'static str, fn(&mut Vec<InformerChange>, &mut Vec<InformerChange>));
    let mutations: [Mutation; 11] = [
        ("it goes back", |_, second| {
            second.push(InformerChange::Applied {
                object: pod("b", 26, Some("one"), 600, None),
                old: Some(27),
                at_ns: 0,
            });
        }),
        ("it delivers a state twice", |first, _| first.push(first[8].clone())),
        ("it misses the last state", |first, _| drop(first.pop())),
        ("it misses an object", |_, second| drop(second.remove(2))),
        ("it keeps what is gone", |_, second| drop(second.remove(4))),
        ("it skips a version and claims the next one as successor", |first, _| drop(first.remove(7))),
        ("it deletes what is there", |_, second| {
            second.push(InformerChange::Deleted { object: pod("b", 27, Some("one"), 600, None), at_ns: 0 });
        }),
        ("it reports the deletion of an unknown object", |first, _| {
            first.push(InformerChange::Deleted { object: pod("d", 27, None, 600, None), at_ns: 0 });
        }),
        ("it delivers what never was", |first, _| {
            if let InformerChange::Applied { object, .. } = &mut first[3] {
                object.digest += 1;
            }
        }),
        ("it never reports the end of the initial list", |first, _| drop(first.remove(0))),
        ("it brings back what was deleted", |_, second| {
            second.push(InformerChange::Applied {
                object: pod("a", 21, Some("one"), 600, None),
                old: None,
                at_ns: 0,
            });
        }),
    ];
    for (name, mutation) in mutations {
        let mut informers = informed();
        let [first, second] = &mut informers[..] else { unreachable!("there are two") };
        mutation(&mut first.heard, &mut second.heard);
        assert!(check_informers(&informers).is_err(), "believed: {name}");
    }
}

#[test]
fn a_workload_with_other_pods_than_it_wants_is_noticed() {
    let pod = |name: &str, mark: &str, ready: &str| {
        json!({
            "metadata": { "name": name, "annotations": { "rollout": mark } }, "spec": { "nodeName": "node-1" },
            "status": { "conditions": [{ "type": "Ready", "status": ready }] },
        })
    };
    let wanted = json!({
        "kind": "StatefulSet", "metadata": { "name": "db" },
        "spec": { "replicas": 2, "template": { "metadata": { "annotations": { "rollout": "7" } } } },
    });
    let found = |pods: &[Value]| rollouts::difference(&wanted, pods);
    assert_eq!(found(&[pod("db-0", "7", "True"), pod("db-1", "7", "True")]), None);
    for (pods, why) in [
        (vec![pod("db-0", "7", "True")], "1 pods instead of 2"),
        (vec![pod("db-0", "7", "True"), pod("db-1", "6", "True")], "has template"),
        (vec![pod("db-0", "7", "True"), pod("db-1", "7", "False")], "db-1 does not run"),
        (vec![pod("db-0", "7", "True"), pod("db-2", "7", "True")], "its pods are"),
    ] {
        assert!(found(&pods).is_some_and(|found| found.contains(why)), "{why}");
    }
    let many = (0..30).map(|number| pod_of("web", number)).collect();
    let truth = Truth::merged(Some(&stream(0, "pods", many)), &[]).unwrap();
    assert!(rollouts::check(&truth).unwrap_err().starts_with("web has 21 pods"));
}

fn pod_of(workload: &str, number: u64) -> Received {
    event(Change::Added, pod(&format!("{workload}-{number}"), 100 + number, None, 50, None))
}

#[test]
fn an_empty_run_is_invalid_and_a_recording_is_loaded_as_saved() {
    let run = correct();
    let recording = Recording {
        nodes: run.nodes,
        streams: [run.configmaps, run.pods, run.bindings].concat(),
        informers: informed(),
        increments: run.increments,
        toggles: run.toggles,
        observed: run.observed,
        attempts: run.attempts,
        about: About { complete: true, ..About::default() },
        ..Recording::default()
    };
    let dir = tempfile::tempdir().unwrap();
    recording.save(dir.path()).unwrap();
    let kept = Recording::load(dir.path()).unwrap();
    assert_eq!(kept, recording);
    let judgement = judge::judge(&kept);
    assert_eq!(judgement.invalid.as_deref(), Some("only 3 updates were acknowledged"));
}
