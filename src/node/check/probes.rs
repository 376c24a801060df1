//! The probes that one node sends, all at once.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use api::check::{Outcome, Test};
use cni::netns::Netns;
use conf::cluster::EgressAddress;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use overlay::underlay::{route_towards, source_towards};
use vswitch::policy::{PolicyTable, Question, Traffic, Why, evaluate};
use vswitch::service::Protocol;

use super::messages::{Probed, Targets};
use super::pod::{CLOSED_PORT, GREETING, OPEN_PORT};

const TIMEOUT: Duration = Duration::from_millis(1500);
/// Long enough for gossip to announce the pods, and for a node to notice a dead path.
const PATIENCE: Duration = Duration::from_secs(9);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const DNS_PORT: u16 = 53;
/// Reserved by RFC 2606. Even NXDOMAIN shows that an upstream server answers.
const EXTERNAL_NAME: &str = "example.org.";

/// A query, and an address that its response must have.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub(crate) server: IpAddr,
    pub(crate) name: String,
    pub(crate) expected: IpAddr,
}

#[derive(Debug)]
pub(crate) struct Prober {
    pub(crate) netns: Arc<Netns>,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) mtu: u16,
    pub(crate) cluster_ips: Vec<IpAddr>,
    pub(crate) lookup: Option<Lookup>,
    /// A secondary network has none.
    pub(crate) has_egress: bool,
    /// The objects that select the pod, in the order in which they apply.
    pub(crate) egress_addresses: Vec<EgressAddress>,
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    test: Test,
    to: SocketAddr,
    /// The destination as policies see it.
    endpoint: SocketAddr,
}

impl Prober {
    pub(crate) fn run(
        &self,
        targets: &Targets,
        policies: impl Fn() -> Arc<PolicyTable> + Sync,
    ) -> Vec<Probed> {
        let probes = self.plan(targets);
        let probe = |probe: &Probe| {
            let (outcome, detail) = self.probe(probe, || self.denial(probe, &policies()));
            let fix =
                (probe.test == Test::Egress).then(|| self.egress_fix(probe.to.ip())).flatten();
            Probed { test: probe.test, target: Some(probe.to), outcome, detail, fix }
        };
        let mut results: Vec<_> = thread::scope(|scope| {
            let threads = Vec::from_iter(probes.iter().map(|one| scope.spawn(|| probe(one))));
            threads
                .into_iter()
                .map(|thread| {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
                .collect()
        });
        let no_egress = match targets.egress {
            _ if !self.has_egress => "a secondary network has no egress",
            Some(_) => "the pods have no address in the IP family of --egress",
            None => {
                "the pods have no IPv4 default gateway to try; name an external server with --egress"
            }
        };
        for (test, why) in [
            (Test::Service, "no Service range has a free address of the pods' IP family"),
            (Test::Dns, "the cluster has no DNS server for the pods' IP family"),
            (
                Test::NodePort,
                "no NodePort is free, or `ranges` under [services] lacks the IP family of the node's address",
            ),
            (Test::Egress, no_egress),
        ] {
            if probes.iter().all(|probe| probe.test != test) {
                results.push(Probed {
                    test,
                    target: None,
                    outcome: Outcome::Skipped,
                    detail: why.to_owned(),
                    fix: None,
                });
            }
        }
        results
    }

    fn plan(&self, targets: &Targets) -> Vec<Probe> {
        let direct = |test, to| Probe { test, to, endpoint: to };
        let open = |address: &IpAddr| SocketAddr::new(*address, OPEN_PORT);
        let mut probes = Vec::from_iter(
            targets
                .pods
                .iter()
                .flat_map(|pod| [Test::Pod, Test::FullSize].map(|test| direct(test, open(pod)))),
        );
        probes.extend(
            targets
                .pods
                .first()
                .filter(|_| targets.has_policy)
                .map(|pod| direct(Test::Policy, (*pod, CLOSED_PORT).into())),
        );
        probes.extend(self.cluster_ips.iter().filter_map(|address| {
            let endpoint = in_family(&targets.pods, *address)?;
            Some(Probe { test: Test::Service, to: open(address), endpoint: open(&endpoint) })
        }));
        probes.extend(
            self.lookup.iter().map(|lookup| direct(Test::Dns, (lookup.server, DNS_PORT).into())),
        );
        probes.extend(targets.node_port.map(|(to, pod)| Probe {
            test: Test::NodePort,
            to,
            endpoint: open(&pod),
        }));
        probes.extend(
            targets
                .egress
                .or_else(default_gateway)
                .filter(|_| self.has_egress)
                .map(|to| direct(Test::Egress, to)),
        );
        probes.retain(|probe| in_family(&self.addresses, probe.to.ip()).is_some());
        probes
    }

    /// `denial` names what denies the probe according to the policies.
    fn probe(
        &self,
        &Probe { test, to, .. }: &Probe,
        denial: impl Fn() -> Option<String>,
    ) -> (Outcome, String) {
        let result = match test {
            Test::Pod | Test::Service | Test::Node => self.in_pod(|| retry(|| fetch(to))),
            Test::NodePort => retry(|| fetch(to)),
            Test::FullSize => self.in_pod(|| retry(|| echo_full_size(to, self.mtu))),
            Test::Dns => self.in_pod(|| {
                let lookup = self.lookup.as_ref().ok_or(ErrorKind::NotFound)?;
                retry(|| look_up(to, lookup))?;
                Ok(upstream_caveat(to))
            }),
            Test::Egress => match connect(to).or_else(|_| connect(to)) {
                Ok(_) => self.in_pod(|| retry(|| connect(to))),
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                    self.in_pod(|| retry(|| reach_closed_port(to)))
                }
                Err(error) => {
                    let hint = "Name another server with --egress";
                    return (
                        Outcome::Skipped,
                        format!("the host cannot reach it either: {error}. {hint}"),
                    );
                }
            },
            Test::Policy => return self.probe_policy(to, denial),
        };
        match result {
            Ok(detail) => (Outcome::Passed, detail),
            Err(_) if let Some(rule) = denial() => {
                (Outcome::Skipped, format!("{rule} denies the test pod"))
            }
            Err(error) if [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&error.kind()) => {
                (Outcome::Failed, "no response".to_owned())
            }
            Err(error) => (Outcome::Failed, error.to_string()),
        }
    }

    /// Returns the advice for a failure to reach `to` with an egress address.
    fn egress_fix(&self, to: IpAddr) -> Option<String> {
        let applies = |object: &&EgressAddress| {
            object.destinations_of(to.is_ipv4()).iter().any(|range| range.contains(to))
        };
        let name = &self.egress_addresses.iter().find(applies)?.name;

        Some(format!(
            "The host reaches it, but pods leave with the EgressAddress {name}. The router needs a route to that \
             address, and `weft status` shows its holder"
        ))
    }

    fn probe_policy(
        &self,
        to: SocketAddr,
        denial: impl Fn() -> Option<String>,
    ) -> (Outcome, String) {
        let (outcome, detail) =
            if self.in_pod(|| retry(|| fetch((to.ip(), OPEN_PORT).into()))).is_err() {
                (Outcome::Skipped, "the allowed port is not reachable either")
            } else if self.in_pod(|| fetch(to)).is_err() {
                (Outcome::Passed, "")
            } else if retry(|| denial().ok_or_else(|| ErrorKind::NotFound.into())).is_err() {
                (Outcome::Skipped, "an admin policy allows the port that the test closes")
            } else {
                (Outcome::Failed, "a port that a NetworkPolicy closes is reachable")
            };
        (outcome, detail.to_owned())
    }

    fn in_pod(&self, probe: impl FnOnce() -> io::Result<String> + Send) -> io::Result<String> {
        self.netns.run(probe).map_err(io::Error::other)?
    }

    fn denial(
        &self,
        &Probe { test, to, endpoint }: &Probe,
        policies: &PolicyTable,
    ) -> Option<String> {
        // Every pod may resolve the cluster's names.
        if test == Test::Dns {
            return None;
        }

        let from = if test == Test::NodePort {
            source_towards(to).ok()
        } else {
            in_family(&self.addresses, to.ip())
        };
        let protocol = if test == Test::FullSize { Protocol::Udp } else { Protocol::Tcp };
        let traffic = Traffic::Port { protocol, port: endpoint.port() };
        let verdict = evaluate(
            policies,
            &Question { from: from?, to: endpoint.ip(), traffic, is_own_node: false },
        );
        let side = [verdict.egress, verdict.ingress].into_iter().find(|side| !side.passes())?;
        Some(if let Why::Rule(rule) = side.why {
            format!("the policy rule {rule}")
        } else {
            "a NetworkPolicy".to_owned()
        })
    }
}

pub(super) fn in_family(addresses: &[IpAddr], of: IpAddr) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| address.is_ipv4() == of.is_ipv4())
}

#[allow(clippy::disallowed_methods, reason = "this is the polling loop")]
fn retry(attempt: impl Fn() -> io::Result<String>) -> io::Result<String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY_PAUSE),
            result => return result,
        }
    }
}

fn fetch(to: SocketAddr) -> io::Result<String> {
    let (mut stream, mut greeting) =
        (TcpStream::connect_timeout(&to, TIMEOUT)?, [0; GREETING.len()]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.read_exact(&mut greeting)?;
    (greeting == GREETING)
        .then(String::new)
        .ok_or_else(|| io::Error::other("another server has answered"))
}

fn connect(to: SocketAddr) -> io::Result<String> {
    TcpStream::connect_timeout(&to, TIMEOUT).map(|_| String::new())
}

/// The server's refusal also shows that packets pass in both directions.
fn reach_closed_port(to: SocketAddr) -> io::Result<String> {
    let caveat = "the port is closed, so a firewall that rejects pods would go unnoticed; \
                  name an open one with --egress";
    match connect(to) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(caveat.to_owned()),
        result => result,
    }
}

fn exchange(to: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let (socket, mut response) = (UdpSocket::bind((source_towards(to)?, 0))?, vec![0; 1 << 16]);
    socket.connect(to)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(request)?;
    let len = socket.recv(&mut response)?;
    response.truncate(len);
    Ok(response)
}

/// After an ICMP error, the next attempt has the lower MTU.
fn echo_full_size(to: SocketAddr, interface_mtu: u16) -> io::Result<String> {
    let ((_, mtu), headers_len) = (route_towards(to)?, if to.is_ipv4() { 28 } else { 48 });
    let datagram = Vec::from_iter((0..=250).cycle().take(mtu as usize - headers_len));
    if exchange(to, &datagram)? != datagram {
        return Err(io::Error::other("the echo differs from the datagram"));
    }
    let is_narrow = mtu < interface_mtu.into();
    Ok(if is_narrow {
        format!("the path's MTU is {mtu} instead of {interface_mtu}, and senders adapt to it")
    } else {
        String::new()
    })
}

fn ask(server: SocketAddr, name: &str, kind: RecordType) -> io::Result<Message> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name).map_err(io::Error::other)?, kind));
    let response = exchange(server, &query.to_vec().map_err(io::Error::other)?)?;
    Message::from_vec(&response).map_err(io::Error::other)
}

/// A cluster may be isolated on purpose, so a dead upstream is no failure.
fn upstream_caveat(server: SocketAddr) -> String {
    let outcome =
        match ask(server, EXTERNAL_NAME, RecordType::A).map(|it| it.metadata.response_code) {
            Ok(ResponseCode::NoError | ResponseCode::NXDomain) => return String::new(),
            Ok(code) => code.to_string(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => "no response".to_owned(),
            Err(error) => error.to_string(),
        };
    format!(
        "external names do not resolve ({outcome}); `weft dns status` lists the upstream servers"
    )
}

fn look_up(server: SocketAddr, Lookup { name, expected, .. }: &Lookup) -> io::Result<String> {
    let kind = if expected.is_ipv4() { RecordType::A } else { RecordType::AAAA };
    let response = ask(server, name, kind)?;
    let is_right = response.answers.iter().any(|record| record.data.ip_addr() == Some(*expected));
    is_right.then(String::new).ok_or_else(|| {
        io::Error::other(format!(
            "{name} does not resolve to {expected}: {}",
            response.metadata.response_code
        ))
    })
}

/// Returns the DNS port of the next hop of the IPv4 default route. Most routers accept or refuse it.
fn default_gateway() -> Option<SocketAddr> {
    fs::read_to_string("/proc/net/route").ok()?.lines().find_map(|line| {
        let [_, "00000000", gateway, ..] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        let gateway = u32::from_str_radix(gateway, 16).ok().filter(|gateway| *gateway != 0)?;
        Some((gateway.to_ne_bytes(), DNS_PORT).into())
    })
}
