//! The LoadBalancer Service of each Gateway. No I/O.
//!
//! All of them select the same pods, so each port gets a target port of its own. The Services are
//! the only record of that assignment.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use conf::cluster::gateway::{Address, Gateway};
use conf::cluster::{ClusterState, Endpoint, Labels, ObjectName};
use proxy::Port;
use proxy::translate::{Exposure, Target};
use serde_json::{Value, json};

use super::observed::{OWNER, Observed, Services, elements};

/// The target ports, which are below Linux's ephemeral ports.
const TARGETS: Range<u16> = 20_000..30_000;

/// How long a target port stays unused, while nodes and replicas may still have its old meaning.
const REUSE_DELAY: Duration = Duration::from_secs(300);

/// The annotation that shows when something must be removed from a Service.
const DIGEST: &str = "weft.io/gateway-digest";

/// The annotation that asks for NodePorts. They bypass the Gateway's address and its source ranges.
const NODE_PORTS: &str = "weft.io/node-ports";

/// The label of the nodes that get no traffic from load balancers.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// A tenant chooses its Gateway's name, and must not be able to construct a collision.
fn hash(text: &str) -> u64 {
    u64::from_be_bytes(
        *digest(&SHA256, text.as_bytes()).as_ref().first_chunk().expect("it has 32 bytes"),
    )
}

pub(super) fn name(gateway: &ObjectName) -> String {
    let readable = format!("{}-{}", gateway.name, gateway.namespace).replace('.', "-");
    format!("gw-{readable:.43}-{:016x}", hash(&gateway.to_string()))
}

/// Returns the Gateway of a Service. A user's copy under another name has none.
pub(super) fn owner(service: &Value) -> Option<ObjectName> {
    let (namespace, gateway) =
        service["metadata"]["annotations"][OWNER].as_str()?.split_once('/')?;
    Some(ObjectName::new(namespace, gateway)).filter(|id| service["metadata"]["name"] == name(id))
}

fn port_name(port: Port) -> String {
    format!("{}-{}", port.protocol(), port.number).to_ascii_lowercase()
}

/// The Gateway ports that have each target port.
fn holders(services: &Services) -> HashMap<u16, Vec<(ObjectName, Port)>> {
    let mut all: HashMap<u16, Vec<_>> = HashMap::new();
    for (gateway, service) in
        services.values().filter_map(|service| Some((owner(service)?, service)))
    {
        for entry in elements(&service["spec"]["ports"]) {
            let read = |field: &str| u16::try_from(entry[field].as_u64()?).ok();
            if let Some((number, target)) = read("port").zip(read("targetPort")) {
                all.entry(target)
                    .or_default()
                    .push((gateway.clone(), Port { number, is_udp: entry["protocol"] == "UDP" }));
            }
        }
    }
    all
}

/// Returns the valid target ports. One that two Gateways have serves neither.
fn assigned(services: &Services) -> HashMap<(ObjectName, Port), u16> {
    let valid = holders(services)
        .into_iter()
        .filter(|(target, all)| all.len() == 1 && TARGETS.contains(target));
    valid.map(|(target, mut all)| (all.remove(0), target)).collect()
}

pub(crate) fn exposures(
    observed: &Observed,
    state: &ClusterState,
) -> BTreeMap<ObjectName, Exposure> {
    let mut all = BTreeMap::from_iter(observed.services.values().filter_map(|service| {
        let entries = elements(&service["status"]["loadBalancer"]["ingress"]);
        let addresses =
            entries.filter_map(|entry| entry["ip"].as_str().or_else(|| entry["hostname"].as_str()));
        Some((
            owner(service)?,
            Exposure {
                addresses: addresses.map(str::to_owned).collect(),
                targets: BTreeMap::new(),
            },
        ))
    }));
    let is_excluded = |endpoint: &Endpoint| {
        let node = endpoint.node.as_ref().and_then(|name| state.node(name));
        node.is_some_and(|node| node.labels.get(EXCLUDED).is_some())
    };
    for ((gateway, port), number) in assigned(&observed.services) {
        let is_ready = state.service(&observed.namespace, &name(&gateway)).is_some_and(|view| {
            let listed = view.endpoints.port(&port_name(port), port.protocol());
            listed.is_some_and(|listed| {
                view.endpoints.of_port(listed).any(|(endpoint, target)| {
                    endpoint.ready && target == number && !is_excluded(endpoint)
                })
            })
        });
        all.entry(gateway).or_default().targets.insert(port, Target { number, is_ready });
    }
    all
}

/// Assigns target ports.
#[derive(Debug, Default)]
pub(super) struct Allocator {
    assigned: HashMap<(ObjectName, Port), u16>,
    /// The target ports that are not free, each with the time at which it was released.
    taken: HashMap<u16, Option<Instant>>,
    /// Those that have been chosen since the last observation.
    chosen: BTreeSet<u16>,
}

impl Allocator {
    pub(super) fn observe(&mut self, services: &Services, now: Instant) {
        self.taken.retain(|_, released| now < *released.get_or_insert(now) + REUSE_DELAY);
        self.taken.extend(holders(services).into_keys().map(|target| (target, None)));
        self.assigned = assigned(services);
        self.chosen.clear();
    }

    fn target(&mut self, gateway: &ObjectName, port: Port) -> Option<u16> {
        self.assigned.get(&(gateway.clone(), port)).copied().or_else(|| {
            // With a scattered start, a restarted replica rarely reuses a port that was just released.
            let start =
                usize::try_from(hash(&format!("{gateway} {port}")) % TARGETS.len() as u64).ok()?;
            let mut candidates = TARGETS.cycle().skip(start).take(TARGETS.len());
            candidates
                .find(|target| !self.taken.contains_key(target) && self.chosen.insert(*target))
        })
    }

    /// Returns the Service that a Gateway needs, or `None` if no target port is free.
    pub(super) fn service(
        &mut self,
        id: &ObjectName,
        spec: &Gateway,
        ports: &BTreeSet<Port>,
    ) -> Option<Value> {
        let has_node_ports =
            spec.annotations.get(NODE_PORTS).is_some_and(|value| &**value == "true");
        let entry = |port: &Port| {
            let (target, protocol) = (self.target(id, *port)?, port.protocol().to_string());
            let mut entry = json!({"name": port_name(*port), "port": port.number, "protocol": protocol, "targetPort": target});
            if !has_node_ports {
                // Turning the allocation off does not release a NodePort that exists.
                entry["nodePort"] = 0.into();
            }
            Some(entry)
        };
        let ports: Value = ports.iter().map(entry).collect::<Option<_>>()?;
        let map =
            |all: &Labels| Value::from_iter(all.iter().map(|(key, value)| (&**key, &**value)));
        let mut service = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name(id), "labels": map(&spec.labels), "annotations": map(&spec.annotations)},
            "spec": {
                "type": "LoadBalancer",
                "allocateLoadBalancerNodePorts": has_node_ports,
                "externalTrafficPolicy": "Local",
                "ipFamilyPolicy": "PreferDualStack",
                "selector": {"app.kubernetes.io/name": "weft-ingress"},
                "ports": ports,
            },
        });
        request_addresses(&mut service, &spec.addresses);
        service["metadata"]["labels"][OWNER] = "true".into();
        service["metadata"]["annotations"][OWNER] = id.to_string().into();
        service["metadata"]["annotations"][DIGEST] =
            format!("{:016x}", hash(&service.to_string())).into();
        Some(service)
    }
}

fn request_addresses(service: &mut Value, addresses: &[Address]) {
    let ips = || {
        addresses
            .iter()
            .filter_map(|address| if let Address::Ip(ip) = address { Some(*ip) } else { None })
    };
    match (ips().find(IpAddr::is_ipv4), ips().find(IpAddr::is_ipv6)) {
        (None, None) => {}
        // Services have no field for two addresses. Weft reads this annotation too.
        (Some(ipv4), Some(ipv6)) => {
            service["metadata"]["annotations"]["metallb.io/loadBalancerIPs"] =
                format!("{ipv4},{ipv6}").into();
        }
        (Some(ip), None) | (None, Some(ip)) => {
            let spec = &mut service["spec"];
            spec["loadBalancerIP"] = json!(ip);
            spec["ipFamilyPolicy"] = "SingleStack".into();
            spec["ipFamilies"] = json!([if ip.is_ipv4() { "IPv4" } else { "IPv6" }]);
        }
    }
}

/// Whether a Service must be deleted first, because its primary family cannot change.
pub(super) fn needs_replacement(current: &Value, wanted: &Value) -> bool {
    let [current, wanted] =
        [current, wanted].map(|service| service["spec"]["ipFamilies"][0].as_str());
    current.zip(wanted).is_some_and(|(current, wanted)| current != wanted)
}

/// Whether a Service has all that is wanted. What the server or a user has added does not count.
pub(super) fn is_current(current: &Value, wanted: &Value) -> bool {
    ["metadata", "spec"].into_iter().all(|field| contains(&current[field], &wanted[field]))
}

fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(name, value)| contains(&whole[name], value)),
        Value::Array(all) => {
            all.iter().all(|wanted| elements(whole).any(|found| contains(found, wanted)))
        }
        // The server omits a field that is zero.
        Value::Number(_) if *part == 0 && whole.is_null() => true,
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => whole == part,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HTTP: Port = Port { number: 80, is_udp: false };

    fn service(allocator: &mut Allocator, name: &str, spec: &Gateway) -> Value {
        allocator.service(&ObjectName::new("shop", name), spec, &[HTTP].into()).unwrap()
    }

    fn list(all: &[&Value]) -> Services {
        all.iter()
            .map(|&service| (service["metadata"]["name"].to_string(), service.clone()))
            .collect()
    }

    #[test]
    fn names_are_valid_and_distinct() {
        let long = "a.".repeat(120);
        let ids = [
            ("b-c", "a"),
            ("c", "a-b"),
            ("c", "1"),
            ("c", &format!("{long}a")),
            ("c", &format!("{long}b")),
        ];
        let names =
            BTreeSet::from(ids.map(|(namespace, own)| name(&ObjectName::new(namespace, own))));
        assert_eq!(names.len(), ids.len());
        names.iter().for_each(|name| conf::cluster::names::dns1035_label(name).unwrap());
    }

    #[test]
    fn a_target_port_is_kept_and_reused_only_after_the_delay() {
        let (mut allocator, start, spec) =
            (Allocator::default(), Instant::now(), Gateway::default());
        let first = service(&mut allocator, "a", &spec);
        for (exists, seconds, is_same) in
            [(true, 0, true), (false, 9000, false), (false, 9299, false), (false, 9300, true)]
        {
            allocator.observe(
                &list(exists.then_some(&first).as_slice()),
                start + Duration::from_secs(seconds),
            );
            assert_eq!(service(&mut allocator, "a", &spec) == first, is_same, "at {seconds} s");
        }
    }

    #[test]
    fn a_target_port_of_two_gateways_serves_neither() {
        let [a, mut b] =
            ["a", "b"].map(|name| service(&mut Allocator::default(), name, &Gateway::default()));
        assert_eq!(assigned(&list(&[&a, &b])).len(), 2);
        b["spec"]["ports"] = a["spec"]["ports"].clone();
        assert_eq!(assigned(&list(&[&a, &b])).len(), 0);
    }

    #[test]
    fn node_ports_need_the_annotation() {
        for (key, expected) in [("other", false), ("weft.io/node-ports", true)] {
            let spec = Gateway {
                annotations: [(key, "true")].into_iter().collect(),
                ..Gateway::default()
            };
            assert_eq!(
                service(&mut Allocator::default(), "a", &spec)["spec"]["allocateLoadBalancerNodePorts"],
                expected
            );
        }
    }

    #[test]
    fn only_changes_to_the_gateway_need_a_write() {
        let of = |spec| service(&mut Allocator::default(), "a", &spec);
        let wanted =
            of(Gateway { annotations: [("a", "1")].into_iter().collect(), ..Gateway::default() });
        let mut current = wanted.clone();
        current["spec"]["ports"][0]["nodePort"] = 30_000.into();
        assert!(!is_current(&current, &wanted));
        current["spec"]["ports"][0]["nodePort"].take();
        current["spec"]["ipFamilies"] = json!(["IPv4", "IPv6"]);
        assert!(is_current(&current, &wanted) && !is_current(&current, &of(Gateway::default())));
        for (ip, is_replaced) in [("192.0.2.1", false), ("2001:db8::1", true)] {
            let fixed = of(Gateway {
                addresses: vec![Address::Ip(ip.parse().unwrap())],
                ..Gateway::default()
            });
            assert_eq!(
                (fixed["spec"]["loadBalancerIP"].as_str(), needs_replacement(&current, &fixed)),
                (Some(ip), is_replaced)
            );
        }
    }
}
