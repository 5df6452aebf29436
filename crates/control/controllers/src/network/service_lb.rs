//! Assigns addresses to Services of type `LoadBalancer` in clusters with simulated nodes, so that commands such as
//! `helm install --wait` end. Nothing listens at these addresses.
//!
//! Invariants: a Service with an address from another controller is not changed, nor is any Service of a cluster
//! without simulated nodes, because load balancers are provided by a cloud's controllers. Each cluster IP gives one
//! address, which differs from those of other private ranges.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use apimachinery::groups::core::service::cluster_ips;
use apimachinery::views::corev1::{Node, Service, ServiceStatusMut, ServiceType};
use reconciler::prelude::*;
use serde_json::json;

/// Addresses for network tests (RFC 2544, RFC 5180), which are not routed.
const PREFIX_V4: u32 = u32::from_be_bytes([198, 18, 0, 0]);
const MASK_V4: u32 = 0x1_ffff;
/// For cluster IPs outside 10.0.0.0/15: reserved (RFC 1112), and not routed either.
const WIDE_PREFIX_V4: u32 = 0xf000_0000;
const PREFIX_V6: u128 = 0x2001_0002 << 96;
const MASK_V6: u128 = (1 << 80) - 1;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "service-lb-controller",
    watches: &[Kind::Service, Kind::Node],
    affected: |cache, change, keys| match change.kind {
        Kind::Service if change.versions().map(Service::of).any(is_balanced) => keys.push(change.key()),
        // The first simulated node.
        Kind::Node if change.old.is_none() && cache.count(Kind::Node) == 1 => {
            let services = cache.all::<Service>().filter(|service| is_balanced(*service));
            keys.extend(services.map(|service| service.key()));
        }
        _ => {}
    },
    plan,
};

/// A Service with a class belongs to the controller of that class.
fn is_balanced(service: Service<'_>) -> bool {
    service.spec().type_enum() == ServiceType::LoadBalancer
        && service.spec().load_balancer_class().unwrap_or_default().is_empty()
}

fn address(cluster_ip: &str) -> Option<IpAddr> {
    Some(match cluster_ip.parse::<IpAddr>().ok()? {
        IpAddr::V4(ip) if u32::from(ip) & !MASK_V4 == u32::from_be_bytes([10, 0, 0, 0]) => {
            Ipv4Addr::from(PREFIX_V4 | (u32::from(ip) & MASK_V4)).into()
        }
        IpAddr::V4(ip) => Ipv4Addr::from(WIDE_PREFIX_V4 | u32::from(ip)).into(),
        IpAddr::V6(ip) => {
            // The bits that the prefix replaces are folded into the others.
            let bits = u128::from(ip);
            Ipv6Addr::from(PREFIX_V6 | ((bits ^ (bits >> 80 << 32)) & MASK_V6)).into()
        }
    })
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let cache = context.cache;
    let Some(service) = cache.get::<Service>(&key.namespace, &key.name) else { return plan };
    let addresses = cluster_ips(service.spec()).into_iter().filter_map(address);
    let addresses: Vec<String> = addresses.map(|address| address.to_string()).collect();
    let Some(first) = addresses.first() else { return plan };
    let ingress = service.status().load_balancer().ingress();
    let has_ours = ingress.iter().any(|ingress| ingress.ip() == first);
    let mut status = service.status().json().clone();
    if is_balanced(service) && !service.is_terminating() {
        // A Service may gain or lose its second family.
        let is_outdated = ingress.is_empty() || has_ours && ingress.len() != addresses.len();
        if is_outdated && cache.all::<Node>().any(simulator::is_simulated) {
            let points = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"}));
            ServiceStatusMut::of(&mut status).load_balancer().ingress().set_json(points.collect());
            plan.set_status(service, status);
            plan.push(Action::event(service, "EnsuredLoadBalancer", "Ensured load balancer".to_owned()));
        }
    } else if has_ours && service.spec().type_enum() != ServiceType::LoadBalancer {
        ServiceStatusMut::of(&mut status).load_balancer().set_json(json!({}));
        plan.set_status(service, status);
    }
    plan
}

#[cfg(test)]
mod tests {
    use apimachinery::Value;

    use super::*;
    use crate::test_cluster::TestCluster;

    fn balanced(class: &str) -> Value {
        json!({"metadata": {"name": "web"}, "spec": {"type": "LoadBalancer", "clusterIP": "10.0.1.7", "loadBalancerClass": class}})
    }

    #[test]
    fn only_simulated_nodes_bring_load_balancers() {
        for (nodes, class, expected) in [(1, "", "198.18.1.7"), (0, "", ""), (1, "other", "")] {
            let mut cluster = TestCluster::new(nodes);
            cluster.create(Kind::Service, balanced(class)).unwrap();
            cluster.settle();
            let found = cluster.get::<Service>("web").status().load_balancer().ingress().first();
            assert_eq!(found.map_or("", |found| found.ip()), expected, "{nodes} {class}");
        }
    }

    #[test]
    fn each_cluster_ip_gives_an_address_of_its_own() {
        let mut cluster = TestCluster::new(1);
        cluster.create(Kind::Service, balanced("")).unwrap();
        for (cluster_ips, expected) in [
            (&["10.0.1.7"][..], &["198.18.1.7"][..]),
            (&["10.0.1.7", "fd00:1::7"], &["198.18.1.7", "2001:2:0:fd00:1::7"]),
            (&["10.0.1.7"], &["198.18.1.7"]),
        ] {
            cluster.change(Kind::Service, "web", |web| web["spec"]["clusterIPs"] = json!(cluster_ips));
            cluster.settle();
            let ingress = cluster.get::<Service>("web").status().load_balancer().ingress();
            assert_eq!(ingress.iter().map(|point| point.ip()).collect::<Vec<_>>(), expected);
        }
        assert_eq!(address("10.96.1.7"), "250.96.1.7".parse().ok());
    }

    #[test]
    fn the_address_goes_with_the_type() {
        let mut cluster = TestCluster::new(1);
        cluster.create(Kind::Service, balanced("")).unwrap();
        cluster.settle();
        cluster.change(Kind::Service, "web", |web| web["spec"]["type"] = json!("ClusterIP"));
        cluster.settle();
        assert!(cluster.get::<Service>("web").status().load_balancer().ingress().is_empty());
    }
}
