//! NetworkPolicy connectivity matrices, tested with real traffic on three nodes.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::common::{eventually, require_labs, require_sctp};
use crate::control_plane::{Source, SourcedLab};
use api::PolicyEnforcement;
use lab::probe::{Reach, ReachServer, reach};
use lab::{LabConfig, Namespace};
use vswitch::service::Protocol;
use vswitch::verdict::Reason;

/// Timeout for an expected response.
const WAIT: Duration = Duration::from_millis(400);

/// Time limit for all nodes to apply a change, allowing for the 100 ms debounce and a loaded
/// machine.
const SETTLE_MAX: Duration = Duration::from_secs(20);

const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const PODS: [&str; 3] = ["a", "b", "c"];
const PORTS: [u16; 2] = [80, 81];
const TCP_AND_UDP: [Protocol; 2] = [Protocol::Tcp, Protocol::Udp];

/// A pod's namespace and name.
type Name = (&'static str, &'static str);

/// Expected reachability by source, destination, port and protocol.
type Expect = fn(Name, Name, u16, Protocol) -> bool;

struct Pod {
    name: Name,
    lab_name: String,
    /// The IPv4 address.
    address: IpAddr,
    address_v6: IpAddr,
    namespace: Namespace,
    _server: ReachServer,
}

/// Three namespaces with three pods each, covering same-node and cross-node pairs.
struct World {
    lab: SourcedLab,
    pods: Vec<Pod>,
    protocols: Vec<Protocol>,
}

impl World {
    fn up(source: Source, name: &str) -> Self {
        Self::with(source, LabConfig::new(name), &TCP_AND_UDP)
    }

    fn with(source: Source, config: LabConfig, protocols: &[Protocol]) -> Self {
        let mut lab = SourcedLab::up(source, LabConfig { pods_per_node: 0, ..config });
        write(&lab, "namespaces", &namespaces(|ns| ns));
        let protocols = protocols.to_vec();
        let mut pods = Vec::new();
        for (i, ns) in NAMESPACES.into_iter().enumerate() {
            for (j, pod) in PODS.into_iter().enumerate() {
                let node = format!("n{}", (i + j) % 3 + 1);
                let labels = BTreeMap::from([("pod".to_owned(), pod.to_owned())]);
                let lab_name = lab.add_pod_as(&node, ns, labels).unwrap();
                let (_, state) = lab.state().pod(&lab_name).unwrap();
                let addresses = state.addresses.clone();
                let namespace = lab.namespace(&lab_name).unwrap();
                let server =
                    ReachServer::start(&namespace, &addresses, &PORTS, &protocols).unwrap();
                let of = |is_ipv4| {
                    *addresses.iter().find(|address| address.is_ipv4() == is_ipv4).unwrap()
                };
                let (address, address_v6) = (of(true), of(false));
                let name = (ns, pod);
                pods.push(Pod { name, lab_name, address, address_v6, namespace, _server: server });
            }
        }
        Self { lab, pods, protocols }
    }

    /// All combinations to probe.
    fn questions(&self) -> Vec<(Name, Name, u16, Protocol)> {
        let mut all = Vec::new();
        for from in &self.pods {
            for to in &self.pods {
                for port in PORTS {
                    for protocol in &self.protocols {
                        all.push((from.name, to.name, port, *protocol));
                    }
                }
            }
        }
        all
    }

    fn pod(&self, name: Name) -> &Pod {
        self.pods.iter().find(|pod| pod.name == name).unwrap()
    }

    fn ask(&self, questions: &[(Name, Name, u16, Protocol)]) -> Vec<bool> {
        self.ask_by(questions, |to| to.address)
    }

    fn ask_by(
        &self,
        questions: &[(Name, Name, u16, Protocol)],
        address: fn(&Pod) -> IpAddr,
    ) -> Vec<bool> {
        let questions: Vec<_> = questions
            .iter()
            .map(|(from, to, port, protocol)| Reach {
                from: &self.pod(*from).namespace,
                to: SocketAddr::new(address(self.pod(*to)), *port),
                protocol: *protocol,
            })
            .collect();
        reach(&questions, WAIT).unwrap()
    }

    /// Applies manifests, replacing `{x/a}` with that pod's address and `{pod x/a}` with its name.
    fn apply(&self, yaml: &str) {
        let mut text = yaml.to_owned();
        for pod in &self.pods {
            let (ns, name) = pod.name;
            text = text.replace(&format!("{{{ns}/{name}}}"), &pod.address.to_string());
            text = text.replace(&format!("{{pod {ns}/{name}}}"), &pod.lab_name);
        }
        write(&self.lab, "policy", &text);
    }

    /// Applies manifests plus a marker policy that selects no pods, and waits for the marker on all
    /// nodes. This detects the update even if the expected matrix is unchanged.
    #[track_caller]
    fn apply_and_wait(&self, yaml: &str, mark: &str) {
        // The marker must come last, even if objects arrive one at a time.
        self.apply(&(yaml.to_owned() + &policy("zz", mark, "{podSelector: {}}")));
        let name = format!("zz/{mark}");
        for node in ["n1", "n2", "n3"] {
            let admin = self.lab.admin(node).unwrap();
            eventually("the policies are applied", || {
                admin.policies().unwrap().policies.iter().any(|counts| counts.name == name)
            });
        }
    }

    /// Waits until connectivity matches the expectation. Reports the mismatches on timeout.
    #[track_caller]
    fn expect(&self, what: &str, expected: Expect) {
        self.expect_by(what, expected, |to| to.address);
    }

    #[track_caller]
    fn expect_by(&self, what: &str, expected: Expect, address: fn(&Pod) -> IpAddr) {
        let questions = self.questions();
        let deadline = Instant::now() + SETTLE_MAX;
        loop {
            let answers = self.ask_by(&questions, address);
            let wrong: Vec<_> = questions
                .iter()
                .zip(answers)
                .filter(|((from, to, port, protocol), answered)| {
                    // A pod always reaches itself.
                    (from == to || expected(*from, *to, *port, *protocol)) != *answered
                })
                .map(|((from, to, port, protocol), answered)| {
                    let how = if answered { "reaches" } else { "does not reach" };
                    format!("{}/{} {how} {}/{} at {protocol} {port}", from.0, from.1, to.0, to.1)
                })
                .collect();
            if wrong.is_empty() {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{what}: {} of {} are wrong:\n{}",
                wrong.len(),
                questions.len(),
                wrong.iter().take(20).cloned().collect::<Vec<_>>().join("\n")
            );
        }
    }

    #[track_caller]
    fn finish(self) {
        let Self { lab, pods, .. } = self;
        drop(pods);
        lab.finish();
    }
}

/// Writes a manifest file atomically.
/// An empty file would keep its objects.
const NO_OBJECTS: &str = "# No objects.\n";

fn write(lab: &SourcedLab, name: &str, text: &str) {
    let dir = lab.manifests();
    fs::write(dir.join(format!("{name}.new")), text).unwrap();
    fs::rename(dir.join(format!("{name}.new")), dir.join(format!("{name}.yaml"))).unwrap();
}

/// All namespaces, each with a label.
fn namespaces(label: fn(&str) -> &str) -> String {
    let namespace = |ns: &str| {
        let label = label(ns);
        format!(
            "---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: {ns}, labels: {{ns: {label}}}}}\n"
        )
    };
    NAMESPACES.map(namespace).concat()
}

/// An open connection.
struct Stream {
    near: TcpStream,
    far: TcpStream,
    /// The server's listener stays open.
    _listener: TcpListener,
}

impl Stream {
    fn open(client: &Namespace, server: &Namespace, address: IpAddr) -> Self {
        let listener = server.run(|| TcpListener::bind((address, 0))).unwrap().unwrap();
        let to = listener.local_addr().unwrap();
        let near = client.run(move || TcpStream::connect(to)).unwrap().unwrap();
        let (far, _) = listener.accept().unwrap();
        near.set_nodelay(true).unwrap();
        Self { near, far, _listener: listener }
    }

    /// Round-trips one byte after any data in flight.
    fn exchange(&mut self) {
        for end in [&self.near, &self.far] {
            end.set_nonblocking(false).unwrap();
        }
        for (from, to) in [(&self.near, &self.far), (&self.far, &self.near)] {
            to.set_read_timeout(Some(SETTLE_MAX)).unwrap();
            (&*from).write_all(b"!").unwrap();
            let mut byte = [0];
            while byte != *b"!" {
                (&*to).read_exact(&mut byte).unwrap();
            }
        }
    }

    /// Sends continuously from the client or server until nothing arrives for over a second.
    /// Returns how long data kept arriving.
    #[track_caller]
    fn time_until_silent(&mut self, is_upload: bool, limit: Duration) -> Duration {
        const SILENCE: Duration = Duration::from_millis(1200);
        self.near.set_nonblocking(true).unwrap();
        self.far.set_nonblocking(true).unwrap();
        let (mut from, mut to) =
            if is_upload { (&self.near, &self.far) } else { (&self.far, &self.near) };
        let start = Instant::now();
        let mut last = Instant::now();
        while last.elapsed() < SILENCE {
            assert!(start.elapsed() < limit, "traffic was not blocked");
            match from.write(b".") {
                Ok(_) => {}
                // Earlier data has not arrived.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => panic!("{error}"),
            }
            let mut bytes = [0; 4096];
            match to.read(&mut bytes) {
                Ok(0) => panic!("the connection was closed"),
                Ok(_) => last = Instant::now(),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => panic!("{error}"),
            }
            // This sleep paces the sender.
            #[allow(clippy::disallowed_methods)]
            std::thread::sleep(Duration::from_millis(1));
        }
        last.duration_since(start)
    }
}

/// A NetworkPolicy with this `spec`, in flow style.
fn policy(namespace: &str, name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {spec}\n"
    )
}

const TCP: Protocol = Protocol::Tcp;
const UDP: Protocol = Protocol::Udp;
const SCTP: Protocol = Protocol::Sctp;

/// A policy and its expected connectivity.
type Case = (&'static str, String, Expect);

fn case(what: &'static str, yaml: String, expected: Expect) -> Case {
    (what, yaml, expected)
}

/// The policy test cases.
fn cases() -> Vec<Case> {
    let p = policy;
    let x = |spec: &str| policy("x", "p", spec);
    let to_x = |spec: &str| policy("x", "p", &format!("{{podSelector: {{}}, ingress: [{spec}]}}"));
    let from_x = |spec: &str| {
        policy("x", "p", &format!("{{podSelector: {{}}, policyTypes: [Egress], egress: [{spec}]}}"))
    };
    vec![
        case("no policy", String::new(), |_, _, _, _| true),
        case("default deny ingress", x("{podSelector: {}, policyTypes: [Ingress]}"), |_, to, _, _| to.0 != "x"),
        case("default deny ingress by no type", x("{podSelector: {}}"), |_, to, _, _| to.0 != "x"),
        case("default deny egress", x("{podSelector: {}, policyTypes: [Egress]}"), |from, _, _, _| from.0 != "x"),
        case("default deny both", x("{podSelector: {}, policyTypes: [Ingress, Egress]}"), |from, to, _, _| {
            from.0 != "x" && to.0 != "x"
        }),
        case("an empty list of egress rules does not imply the type", x("{podSelector: {}, egress: []}"), |_, to, _, _| to.0 != "x"),
        case("allow all ingress", to_x("{}"), |_, _, _, _| true),
        case("allow all egress", from_x("{}"), |_, _, _, _| true),
        case("one pod is isolated", x("{podSelector: {matchLabels: {pod: a}}}"), |_, to, _, _| to != ("x", "a")),
        case("an empty from allows all sources", to_x("{from: []}"), |_, _, _, _| true),
        case("an empty podSelector selects the namespace", to_x("{from: [{podSelector: {}}]}"), |from, to, _, _| {
            to.0 != "x" || from.0 == "x"
        }),
        case("a podSelector is namespace-local", to_x("{from: [{podSelector: {matchLabels: {pod: b}}}]}"), |from, to, _, _| {
            to.0 != "x" || from == ("x", "b")
        }),
        case("an empty namespaceSelector is all pods", to_x("{from: [{namespaceSelector: {}}]}"), |_, _, _, _| true),
        case("a namespace", to_x("{from: [{namespaceSelector: {matchLabels: {ns: y}}}]}"), |from, to, _, _| {
            to.0 != "x" || from.0 == "y"
        }),
        case(
            "a namespace by its automatic name label",
            to_x("{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: z}}}]}"),
            |from, to, _, _| to.0 != "x" || from.0 == "z",
        ),
        case(
            "both selectors of one peer",
            to_x("{from: [{namespaceSelector: {matchLabels: {ns: y}}, podSelector: {matchLabels: {pod: b}}}]}"),
            |from, to, _, _| to.0 != "x" || from == ("y", "b"),
        ),
        case(
            "two peers",
            to_x("{from: [{namespaceSelector: {matchLabels: {ns: y}}}, {podSelector: {matchLabels: {pod: b}}}]}"),
            |from, to, _, _| to.0 != "x" || from.0 == "y" || from == ("x", "b"),
        ),
        case(
            "In",
            to_x("{from: [{namespaceSelector: {matchExpressions: [{key: ns, operator: In, values: [x, z]}]}}]}"),
            |from, to, _, _| to.0 != "x" || from.0 != "y",
        ),
        case(
            "NotIn",
            to_x("{from: [{namespaceSelector: {matchExpressions: [{key: ns, operator: NotIn, values: [x, z]}]}}]}"),
            |from, to, _, _| to.0 != "x" || from.0 == "y",
        ),
        case(
            "Exists",
            to_x("{from: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: pod, operator: Exists}]}}]}"),
            |_, _, _, _| true,
        ),
        case(
            "DoesNotExist",
            to_x("{from: [{namespaceSelector: {}, podSelector: {matchExpressions: [{key: pod, operator: DoesNotExist}]}}]}"),
            |_, to, _, _| to.0 != "x",
        ),
        case(
            "expressions are ANDed",
            to_x("{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: lab}, matchExpressions: [{key: pod, operator: In, values: [a, b]}, {key: pod, operator: NotIn, values: [a]}]}}]}"),
            |from, to, _, _| to.0 != "x" || from.1 == "b",
        ),
        case("a port", to_x("{ports: [{port: 80}]}"), |_, to, port, protocol| {
            to.0 != "x" || (port == 80 && protocol == TCP)
        }),
        case("a port of UDP", to_x("{ports: [{port: 81, protocol: UDP}]}"), |_, to, port, protocol| {
            to.0 != "x" || (port == 81 && protocol == UDP)
        }),
        case("an SCTP rule does not allow TCP", to_x("{ports: [{port: 80, protocol: SCTP}]}"), |_, to, port, protocol| {
            to.0 != "x" || (port == 80 && protocol == SCTP)
        }),
        case("all of a protocol", to_x("{ports: [{protocol: UDP}]}"), |_, to, _, protocol| to.0 != "x" || protocol == UDP),
        case("two ports", to_x("{ports: [{port: 80}, {port: 81, protocol: UDP}]}"), |_, to, port, protocol| {
            to.0 != "x" || (port, protocol) == (80, TCP) || (port, protocol) == (81, UDP)
        }),
        case("endPort", to_x("{ports: [{port: 81, endPort: 90}]}"), |_, to, port, protocol| {
            to.0 != "x" || (port == 81 && protocol == TCP)
        }),
        case("endPort is inclusive", to_x("{ports: [{port: 80, endPort: 81}]}"), |_, to, _, protocol| {
            to.0 != "x" || protocol == TCP
        }),
        case("peers and ports are ANDed", to_x("{from: [{namespaceSelector: {matchLabels: {ns: y}}}], ports: [{port: 80}]}"), |from, to, port, protocol| {
            to.0 != "x" || (from.0 == "y" && (port, protocol) == (80, TCP))
        }),
        case(
            "two rules",
            to_x("{from: [{namespaceSelector: {matchLabels: {ns: y}}}], ports: [{port: 80}]}, {from: [{podSelector: {}}], ports: [{port: 81}]}"),
            |from, to, port, protocol| {
                to.0 != "x"
                    || (from.0 == "y" && (port, protocol) == (80, TCP))
                    || (from.0 == "x" && (port, protocol) == (81, TCP))
            },
        ),
        case("an ipBlock also matches pods", to_x("{from: [{ipBlock: {cidr: '{y/a}/32'}}]}"), |from, to, _, _| {
            to.0 != "x" || from == ("y", "a")
        }),
        case("an except", to_x("{from: [{ipBlock: {cidr: 10.244.0.0/16, except: ['{y/a}/32', '{z/c}/32']}}]}"), |from, to, _, _| {
            to.0 != "x" || ![("y", "a"), ("z", "c")].contains(&from)
        }),
        case(
            "one rule can allow what another excepts",
            to_x("{from: [{ipBlock: {cidr: 10.244.0.0/16, except: ['{y/a}/32', '{z/c}/32']}}]}, {from: [{ipBlock: {cidr: '{z/c}/32'}}]}"),
            |from, to, _, _| to.0 != "x" || from != ("y", "a"),
        ),
        case("egress to a namespace", from_x("{to: [{namespaceSelector: {matchLabels: {ns: y}}}]}"), |from, to, _, _| {
            from.0 != "x" || to.0 == "y"
        }),
        case("egress to a port", from_x("{ports: [{port: 80}]}"), |from, _, port, protocol| {
            from.0 != "x" || (port, protocol) == (80, TCP)
        }),
        case("egress to a block", from_x("{to: [{ipBlock: {cidr: '{z/b}/32'}}]}"), |from, to, _, _| {
            from.0 != "x" || to == ("z", "b")
        }),
        case(
            "policies add up",
            p("x", "deny", "{podSelector: {}}") + &p("x", "y", "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: y}}}]}]}")
                + &p("x", "z", "{podSelector: {matchLabels: {pod: a}}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: z}}}]}]}"),
            |from, to, _, _| to.0 != "x" || from.0 == "y" || (from.0 == "z" && to.1 == "a"),
        ),
        case(
            "both sides must agree",
            p("x", "out", "{podSelector: {}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {matchLabels: {ns: y}}}]}]}")
                + &p("y", "in", "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: z}}}]}]}"),
            |from, to, _, _| (from.0 != "x" || to.0 == "y") && (to.0 != "y" || from.0 == "z"),
        ),
        case(
            "only two pods connect across isolated namespaces",
            NAMESPACES.map(|ns| policy(ns, "deny", "{podSelector: {}, policyTypes: [Ingress, Egress]}")).concat()
                + &p("x", "out", "{podSelector: {matchLabels: {pod: a}}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}, podSelector: {matchLabels: {pod: b}}}], ports: [{port: 80}]}]}")
                + &p("y", "in", "{podSelector: {matchLabels: {pod: b}}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: x}}}]}]}"),
            |from, to, port, protocol| {
                (from, to) == (("x", "a"), ("y", "b")) && (port, protocol) == (80, TCP)
            },
        ),
        case(
            "named ports resolve per pod",
            "---\napiVersion: v1\nkind: Pod\nmetadata: {name: '{pod x/a}', namespace: x, labels: {pod: a}}\nspec: {containers: [{name: c, image: i, ports: [{name: web, containerPort: 80}]}]}\n\
             ---\napiVersion: v1\nkind: Pod\nmetadata: {name: '{pod x/b}', namespace: x, labels: {pod: b}}\nspec: {containers: [{name: c, image: i, ports: [{name: web, containerPort: 81}]}]}\n"
                .to_owned()
                + &to_x("{ports: [{port: web}]}"),
            |_, to, port, protocol| {
                to.0 != "x" || [("a", 80), ("b", 81)].contains(&(to.1, port)) && protocol == TCP
            },
        ),
        case(
            "named egress ports resolve on the destination",
            "---\napiVersion: v1\nkind: Pod\nmetadata: {name: '{pod y/a}', namespace: y, labels: {pod: a}}\nspec: {containers: [{name: c, image: i, ports: [{name: web, containerPort: 81}]}]}\n"
                .to_owned()
                + &from_x("{to: [{namespaceSelector: {}}], ports: [{port: web}]}"),
            |from, to, port, protocol| {
                from.0 != "x" || (to, port, protocol) == (("y", "a"), 81, TCP)
            },
        ),
        case("a selector that matches no pods has no effect", x("{podSelector: {matchLabels: {pod: d}}}"), |_, _, _, _| true),
    ]
}

#[test]
fn policies_allow_exactly_the_expected_traffic() {
    each_policy(Source::Manifests, &TCP_AND_UDP);
}

#[test]
fn api_server_policies_allow_exactly_the_expected_traffic() {
    each_policy(Source::Kubernetes, &TCP_AND_UDP);
}

#[test]
fn each_policy_applies_to_sctp() {
    require_sctp();
    each_policy(Source::Manifests, &[SCTP]);
}

fn each_policy(source: Source, protocols: &[Protocol]) {
    require_labs();
    let world = World::with(source, LabConfig::new("policy"), protocols);
    let cases = cases();
    assert!(cases.len() > 40, "{}", cases.len());
    for (ix, (what, yaml, expected)) in cases.into_iter().enumerate() {
        let start = Instant::now();
        if yaml.is_empty() {
            world.apply(NO_OBJECTS);
        } else {
            world.apply_and_wait(&yaml, &format!("case-{ix}"));
        }
        world.expect(what, expected);
        // An ipBlock applies only to the addresses that it lists.
        if !yaml.contains("ipBlock") {
            world.expect_by(&format!("{what}, by IPv6"), expected, |to| to.address_v6);
        }
        eprintln!("{what}: as expected after {:?}", start.elapsed());
    }
    let refused = world.lab.admin("n1").unwrap().objects().unwrap().refused;
    assert!(refused.is_empty(), "{refused:?}");
    world.finish();
}

#[test]
fn policy_and_label_changes_apply_under_traffic() {
    changes(Source::Manifests);
}

#[test]
fn api_server_policy_and_label_changes_apply_under_traffic() {
    changes(Source::Kubernetes);
}

fn changes(source: Source) {
    require_labs();
    let world = World::up(source, "policy-changes");
    let pod = |labels: &str| {
        format!(
            "---\napiVersion: v1\nkind: Pod\nmetadata: {{name: '{{pod y/a}}', namespace: y, labels: {{{labels}}}}}\nspec: {{containers: [{{name: c, image: i}}]}}\n"
        )
    };
    let allow = policy(
        "x",
        "p",
        "{podSelector: {}, ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {role: web}}}]}]}",
    );
    let nobody: Expect = |_, to, _, _| to.0 != "x";
    let one: Expect = |from, to, _, _| to.0 != "x" || from == ("y", "a");
    for _ in 0..3 {
        world.apply(&(allow.clone() + &pod("pod: a")));
        world.expect("without the label", nobody);
        world.apply(&(allow.clone() + &pod("pod: a, role: web")));
        world.expect("with the label", one);
        world.apply(NO_OBJECTS);
        world.expect("without policies", |_, _, _, _| true);
    }

    // A new policy blocks an established connection, on either node and in either direction.
    let (client, server) = (world.pod(("y", "a")), world.pod(("x", "a")));
    for (ns, kind) in [("x", "Ingress"), ("y", "Egress")] {
        for is_upload in [true, false] {
            world.apply(NO_OBJECTS);
            world.expect("all is open", |_, _, _, _| true);
            let mut stream = Stream::open(&client.namespace, &server.namespace, server.address);
            stream.exchange();
            world.apply(&policy(ns, "p", &format!("{{podSelector: {{}}, policyTypes: [{kind}]}}")));
            let stops = stream.time_until_silent(is_upload, SETTLE_MAX);
            eprintln!("{kind}: the connection stopped {stops:?} after the change was written");
            world.apply(NO_OBJECTS);
            stream.exchange();
        }
    }

    // Removing a namespace's label blocks its pods' connections.
    world.apply(&policy(
        "x",
        "p",
        "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: y}}}]}]}",
    ));
    let only_y: Expect = |from, to, _, _| to.0 != "x" || from.0 == "y";
    world.expect("y has the label", only_y);
    let mut stream = Stream::open(&client.namespace, &server.namespace, server.address);
    stream.exchange();
    write(&world.lab, "namespaces", &namespaces(|ns| if ns == "y" { "other" } else { ns }));
    let stops = stream.time_until_silent(true, SETTLE_MAX);
    eprintln!("the connection stopped {stops:?} after its namespace was relabeled");
    world.expect("y has another label", nobody);
    write(&world.lab, "namespaces", &namespaces(|ns| ns));
    world.expect("y has the label again", only_y);
    stream.exchange();
    world.finish();
}

#[test]
fn invalid_edit_keeps_the_last_valid_policy_after_restart() {
    require_labs();
    let mut world = World::up(Source::Manifests, "policy-kept");
    let rule = "[{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: y}}}]}]";
    let from_y: Expect = |from, to, _, _| to.0 != "x" || from.0 == "y";
    world.apply(&policy("x", "p", &format!("{{podSelector: {{}}, ingress: {rule}}}")));
    world.expect("x admits only y", from_y);

    // One node is down during the edit.
    world.lab.kill("n1").unwrap();
    world.apply(&policy("x", "p", &format!("{{podSelector: {{}}, ingres: {rule}}}")));
    world.lab.start("n1").unwrap();
    for node in ["n1", "n2", "n3"] {
        let refused = |lab: &SourcedLab| lab.admin(node).unwrap().objects().unwrap().refused;
        eventually("the invalid policy is reported", || refused(&world.lab).len() == 1);
        world.lab.kill(node).unwrap();
        world.lab.start(node).unwrap();
    }
    world.expect("the last valid version applies", from_y);
    world.finish();
}

#[test]
fn invalid_policy_without_a_previous_version_fails_closed() {
    require_labs();
    let mut world = World::up(Source::Manifests, "policy-broken");
    let shut: Expect = |_, to, _, _| to.0 != "x";
    world.apply(&policy("x", "p", "{podSelector: {}, policyTypes: [Ingress], ingres: []}"));
    for node in ["n1", "n2", "n3"] {
        let refused = |lab: &SourcedLab| lab.admin(node).unwrap().objects().unwrap().refused;
        eventually("the invalid policy is reported", || !refused(&world.lab).is_empty());
        world.lab.kill(node).unwrap();
        world.lab.start(node).unwrap();
        let told = refused(&world.lab);
        assert!(told.iter().any(|one| one.reason.contains("all pods in namespace x")), "{told:?}");
        let problems = world.lab.admin(node).unwrap().status().unwrap().problems;
        let is_told = problems.iter().any(|one| one.text.contains("deny traffic for their pods"));
        assert!(is_told, "{problems:?}");
    }
    world.expect("x is isolated", shut);
    world.finish();
}

#[test]
fn audit_mode_allows_and_logs_denials() {
    require_labs();
    let world = World::with(
        Source::Manifests,
        LabConfig {
            extra: "[policy]\naudit_namespaces = [\"y\"]\n".to_owned(),
            ..LabConfig::new("policy-audit")
        },
        &TCP_AND_UDP,
    );
    let deny = |ns| policy(ns, "deny-all", "{podSelector: {}}");
    world.apply(&(deny("x") + &deny("y")));
    // Both policies are in one file, so isolation of x shows that both are applied.
    world.expect("x is isolated and y is not", |_, to, _, _| to.0 != "x");
    let (client, server) = (world.pod(("z", "c")), world.pod(("y", "b")));
    let node = world.lab.state().pod(&server.lab_name).unwrap().0.name.clone();
    let admin = world.lab.admin(&node).unwrap();
    assert_eq!(admin.policies().unwrap().enforcement, PolicyEnforcement::On);
    let counted = || {
        let list = admin.policy_list().unwrap();
        let found = list.iter().find(|policy| policy.title() == "y/deny-all").unwrap();
        found.ingress.as_ref().unwrap().denied
    };
    let before = counted();
    let question = [(client.name, server.name, 80, Protocol::Tcp)];
    assert_eq!(world.ask(&question), [true]);
    eventually("audited denials are counted", || counted() > before);
    let expected = [
        "policy-audited".to_owned(),
        format!("z/{}", client.lab_name),
        format!("y/{}", server.lab_name),
        "y/deny-all".to_owned(),
    ];
    eventually("the log names the audited flow and policy", || {
        assert_eq!(world.ask(&question), [true]);
        let log = fs::read_to_string(world.lab.log_path(&node)).unwrap();
        log.lines().any(|line| expected.iter().all(|part| line.contains(part)))
    });
    world.finish();
}

#[test]
fn denial_is_counted_and_logged() {
    require_labs();
    let world = World::up(Source::Manifests, "policy-denied");
    world.apply(&policy("x", "deny-all", "{podSelector: {}}"));
    world.expect("x is isolated", |_, to, _, _| to.0 != "x");
    let server = world.pod(("x", "b"));
    let node = world.lab.state().pod(&server.lab_name).unwrap().0.name.clone();
    let admin = world.lab.admin(&node).unwrap();
    let client = world.pod(("y", "c"));
    let question = [(client.name, server.name, 81, Protocol::Udp)];
    let before = world.lab.dropped(&node, Reason::PolicyDeniedIngress);
    assert_eq!(world.ask(&question), [false]);
    assert!(world.lab.dropped(&node, Reason::PolicyDeniedIngress) > before);
    let report = admin.policies().unwrap();
    assert_eq!(report.enforcement, PolicyEnforcement::On);
    let counts = &report.policies[0];
    assert_eq!((counts.tier.as_str(), counts.name.as_str()), ("namespace", "x/deny-all"));
    assert!(counts.denied_ingress > 0 && counts.denied_egress == 0, "{counts:?}");
    let expected = [
        format!("y/{}", client.lab_name),
        format!("x/{}", server.lab_name),
        "x/deny-all".to_owned(),
        "policy-denied".to_owned(),
    ];
    eventually("the log names the denied flow and policy", || {
        world.ask(&question);
        let log = fs::read_to_string(world.lab.log_path(&node)).unwrap();
        log.lines().any(|line| expected.iter().all(|part| line.contains(part)))
    });
    world.finish();
}
