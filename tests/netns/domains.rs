//! Policy rules with domain names, with dnsmasq as the upstream resolver.
//!
//! # Limits
//!
//! - A pod's first rule with names ends the connections whose lookup was evicted, or was answered by Docker alone,
//!   because nothing proves their name.

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, Query as Question};
use hickory_proto::rr::{Name, RecordType};
use lab::{Lab, LabConfig, UNDERLAY};
use plan::explain::{Explained, Query, Verdict};
use rustix::process::{Pid, Signal, kill_process};
use vswitch::verdict::Reason;

use crate::common::place::pod;
use crate::common::service::{Connection, address, ask, serve, udp, udp_socket};
use crate::common::{
    DNSMASQ, IP, NFT, TestLab, eventually, find, require_labs, require_programs, run,
    unexpected_problems, within,
};
use crate::control_plane::{Source, SourcedLab};

const PORT: u16 = 8080;
const CLIENT: &str = "n1-p1";
const NEIGHBOR: &str = "n1-p2";
const PATIENCE: Duration = Duration::from_secs(20);

/// Lets the pods reach some names at `PORT`, and nothing else. `more` is a further rule.
fn policy(more: &str) -> String {
    format!(
        "{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, \
         metadata: {{name: names}}, spec: {{tier: Admin, priority: 1, subject: {{namespaces: {{}}}}, egress: [{more}\
         {{action: Accept, to: [{{domainNames: ['*.good.test', Exact.test., '*.pod.cluster.local']}}], \
         protocols: [{{tcp: {{destinationPort: {{number: {PORT}}}}}}}, {{udp: {{destinationPort: {{number: {PORT}}}}}}}]}}, \
         {{action: Deny, to: [{{networks: [0.0.0.0/0, '::/0']}}]}}]}}}}"
    )
}

/// An external server.
fn host(last: u8) -> SocketAddr {
    ([198, 51, 100, last], PORT).into()
}

/// A node with two pods under the policy, and the external hosts.
struct Site {
    lab: SourcedLab,
    dnsmasq: Upstream,
}

struct Upstream(Child);

impl Drop for Upstream {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Site {
    fn up(source: Source, name: &str, extra: &str) -> Self {
        let site = Self::without_policy(source, name, extra);
        site.apply(&policy(""));
        site
    }

    fn without_policy(source: Source, name: &str, extra: &str) -> Self {
        require_labs();
        require_programs(&[DNSMASQ, IP, NFT]);
        let extra = format!(
            "[dns]\nupstreams = ['203.0.113.10:5353']\nresolv_conf = '/dev/null'\nserve_stale_s = 0\n{extra}"
        );
        let lab = SourcedLab::up(source, LabConfig { nodes: 1, extra, ..LabConfig::new(name) });
        let world = lab.namespace("world").unwrap();
        run(&world, "ip route add local 198.51.100.0/24 dev lo");
        run(&lab.namespace(UNDERLAY).unwrap(), "ip route add 198.51.100.0/24 via 203.0.113.10");
        serve(&lab, "world", PORT);
        serve(&lab, NEIGHBOR, PORT);
        let hosts = lab.dir().join("upstream.hosts");
        let mut text = format!(
            "198.51.100.1 edge.cdn.test\n198.51.100.2 bad.test\n198.51.100.3 good.test\n\
             203.0.113.10 exact.test\n2001:db8:113::a exact.test\n{} rebound.good.test\n",
            address(&pod(&lab, NEIGHBOR).addresses, true)
        );
        (100..220).for_each(|last| writeln!(text, "198.51.100.{last} many.good.test").unwrap());
        fs::write(&hosts, text).unwrap();
        let mut command = std::process::Command::new(find("dnsmasq").unwrap());
        // Its own records have a TTL of zero.
        command.args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--port=5353",
        ]);
        command.args([
            "--local=/test/",
            "--cname=www.good.test,cdn.test",
            "--cname=cdn.test,edge.cdn.test",
        ]);
        command.args([
            "--synth-domain=flood.good.test,100.64.0.0/16,h-",
            "--host-record=long.good.test,198.51.100.4,600",
        ]);
        command.arg(format!("--addn-hosts={}", hosts.display())).stderr(Stdio::null());
        world.start_inside(&mut command, true).unwrap();
        let site = Self { dnsmasq: Upstream(command.spawn().unwrap()), lab };
        eventually("dnsmasq answers", || !site.look_up(CLIENT, "bad.test").is_empty());
        site
    }

    fn apply(&self, text: &str) {
        let admin = self.lab.admin("n1").unwrap();
        let (before, new) = (admin.policy_list().unwrap(), self.lab.dir().join("new.yaml"));
        fs::write(&new, text).unwrap();
        fs::rename(new, self.lab.manifests().join("names.yaml")).unwrap();
        let rules = |all: &[api::policy::PolicyStatus]| {
            all.first()
                .map(|policy| (policy.pods.len(), policy.egress.as_ref().unwrap().rules.len()))
        };
        eventually("the policy applies to both pods", || {
            let now = rules(&admin.policy_list().unwrap());
            now != rules(&before) && now.is_some_and(|(pods, _)| pods == 2)
        });
    }

    /// Gives `www.good.test` the address of host 9.
    fn move_name(&self) {
        fs::write(self.lab.dir().join("upstream.hosts"), "198.51.100.9 edge.cdn.test\n").unwrap();
        kill_process(Pid::from_child(&self.dnsmasq.0), Signal::HUP).unwrap();
    }

    /// Asserts that a connection opens, even if its first packets are denied.
    #[track_caller]
    fn connect_late(&self, from: &str, to: SocketAddr) {
        let opened = Connection::open_within(&self.lab.namespace(from).unwrap(), to, PATIENCE);
        assert!(opened.is_ok(), "{from} to {to}");
    }

    fn look_up(&self, from: &str, name: &str) -> Vec<IpAddr> {
        look_up(&self.lab, from, &[name.to_owned()], RecordType::A)
    }

    /// Asserts that a connection opens, and that no packet is denied on the way.
    #[track_caller]
    fn connect(&self, from: &str, to: SocketAddr) -> Connection {
        let denied = denied(&self.lab);
        let opened = Connection::open_within(&self.lab.namespace(from).unwrap(), to, PATIENCE);
        assert_eq!(self::denied(&self.lab), denied, "{from} to {to}");
        opened.unwrap_or_else(|error| panic!("{from} to {to}: {error}"))
    }

    /// Whether the switch denies a new connection. A timeout alone would not show that.
    fn denies(&self, from: &str, to: SocketAddr) -> bool {
        let (before, namespace) = (denied(&self.lab), self.lab.namespace(from).unwrap());
        within(PATIENCE, || {
            match Connection::open_within(&namespace, to, Duration::from_millis(200)) {
                Ok(_) => Ok(false),
                Err(_) if denied(&self.lab) > before => Ok(true),
                Err(error) => Err(error),
            }
        })
    }

    fn explain(&self, to: &str, port: u16) -> Explained {
        let (from, to) = (format!("lab/{CLIENT}"), to.to_owned());
        let query = Query { from, to, port: port.to_string(), protocol: None, node: None };
        self.lab.admin("n1").unwrap().explain(&query).unwrap()
    }

    fn finish(self) {
        assert_eq!(unexpected_problems(&self.lab, "n1").len(), 0);
        drop(self.dnsmasq);
        self.lab.finish();
    }
}

fn denied(lab: &TestLab) -> u64 {
    lab.dropped("n1", Reason::PolicyDeniedEgress)
}

fn query(name: &str, kind: RecordType) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Question::query(Name::from_ascii(name).unwrap(), kind));
    message.to_vec().unwrap()
}

fn addresses(response: &[u8]) -> Vec<IpAddr> {
    let answers = Message::from_vec(response).unwrap().answers;
    answers.iter().filter_map(|record| record.data.ip_addr()).collect()
}

fn server() -> SocketAddr {
    ([10, 96, 0, 10], 53).into()
}

/// Sends the queries at once over UDP, and returns all addresses.
fn look_up(lab: &Lab, from: &str, names: &[String], kind: RecordType) -> Vec<IpAddr> {
    let socket = udp_socket(&lab.namespace(from).unwrap(), server()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    for name in names {
        socket.send(&query(name, kind)).unwrap();
    }
    let mut buffer = [0; 1500];
    let receive = |_| {
        let len = socket.recv(&mut buffer).unwrap();
        addresses(&buffer[..len])
    };
    names.iter().flat_map(receive).collect()
}

fn look_up_over_tcp(lab: &Lab, from: &str, name: &str) -> Vec<IpAddr> {
    let mut stream =
        lab.namespace(from).unwrap().run(|| TcpStream::connect(server())).unwrap().unwrap();
    let query = query(name, RecordType::A);
    stream
        .write_all(&[&u16::try_from(query.len()).unwrap().to_be_bytes()[..], &query].concat())
        .unwrap();
    let mut len = [0; 2];
    stream.read_exact(&mut len).unwrap();
    let mut response = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut response).unwrap();
    addresses(&response)
}

#[test]
fn a_lookup_allows_its_addresses_for_its_pod() {
    lookups_allow_addresses(Source::Manifests);
}

#[test]
fn a_lookup_allows_its_addresses_on_kubernetes() {
    lookups_allow_addresses(Source::Kubernetes);
}

fn lookups_allow_addresses(source: Source) {
    let mut site = Site::up(source, "domains", "");
    assert_eq!(site.explain("www.good.test", PORT).answer.endpoints, [host(1).to_string()]);
    assert_eq!(site.explain("www.good.test", 81).answer.verdict, Verdict::Drop);
    assert_eq!(site.explain("bad.test", PORT).answer.verdict, Verdict::Drop);
    assert!(site.denies(CLIENT, host(1)), "an explanation is no lookup");

    // The end of the CNAME chain is not itself an allowed name.
    assert!(site.look_up(CLIENT, "edge.cdn.test").is_empty());
    assert!(site.denies(CLIENT, host(1)));
    assert_eq!(site.look_up(CLIENT, "WWW.good.test"), [host(1).ip()]);
    site.connect(CLIENT, host(1));
    assert_eq!(site.explain("198.51.100.1", PORT).answer.verdict, Verdict::Forward);
    assert!(site.denies(CLIENT, SocketAddr::new(host(1).ip(), 81)));
    assert!(site.denies(NEIGHBOR, host(1)));

    // The query travels over IPv4 for both families.
    for kind in [RecordType::A, RecordType::AAAA] {
        let to = SocketAddr::new(look_up(&site.lab, CLIENT, &["exact.test".into()], kind)[0], PORT);
        site.connect(CLIENT, to);
        assert_eq!(udp(&site.lab.namespace(CLIENT).unwrap(), to).unwrap().server, "world");
    }
    let many = look_up_over_tcp(&site.lab, CLIENT, "many.good.test");
    assert_eq!(many.len(), 120);
    many.into_iter().for_each(|address| drop(site.connect(CLIENT, SocketAddr::new(address, PORT))));
    // The second response comes from the cache.
    for from in [CLIENT, NEIGHBOR] {
        site.look_up(from, "long.good.test");
        site.connect(from, host(4));
    }

    assert!(site.look_up(CLIENT, "good.test").is_empty(), "a wildcard needs a label");
    assert!(site.denies(CLIENT, host(3)));
    eventually("a denial shows the name", || {
        let log = fs::read_to_string(site.lab.log_path("n1")).unwrap();
        site.denies(CLIENT, host(2))
            && log.contains("to 198.51.100.2 (looked up as bad.test), TCP 8080")
    });
    let notes = site.explain("198.51.100.2", PORT).details.notes;
    assert_eq!(notes, ["198.51.100.2 was looked up as bad.test"]);

    // Only the cluster's own records open the way to a pod.
    let neighbor = SocketAddr::new(site.look_up(CLIENT, "rebound.good.test")[0], PORT);
    assert!(site.denies(CLIENT, neighbor));
    assert_eq!(site.explain("rebound.good.test", PORT).answer.verdict, Verdict::Drop);
    site.look_up(
        CLIENT,
        &format!("{}.lab.pod.cluster.local", neighbor.ip().to_string().replace('.', "-")),
    );
    site.connect(CLIENT, neighbor);

    site.lab.remove_pod(NEIGHBOR).unwrap();
    let left = format!("weft_domain_lookups {}.0\n", 120 + 7);
    eventually("a deleted pod's lookups are gone", || metrics(&site.lab).contains(&left));
    site.finish();
}

fn metrics(lab: &TestLab) -> String {
    crate::ports::get(lab, "n1", "/metrics").2
}

#[test]
fn connections_outlive_the_ttl_a_policy_change_and_a_restart() {
    let mut site = Site::up(Source::Manifests, "ttl", "[domain_policy]\nlifetime_min_s = 5\n");
    site.look_up(CLIENT, "long.good.test");
    site.look_up(CLIENT, "www.good.test");
    let mut old = site.connect(CLIENT, host(1));
    old.many(100).unwrap();

    // The name moves to another address. Only the old one expires.
    site.move_name();
    eventually("the address changes", || site.look_up(CLIENT, "www.good.test") == [host(9).ip()]);
    eventually("the old address expires", || {
        site.look_up(CLIENT, "www.good.test");
        site.connect(CLIENT, host(9));
        site.denies(CLIENT, host(1))
    });
    let notes = site.explain("198.51.100.1", PORT).details.notes;
    assert!(
        notes[0].ends_with("looked up as www.good.test, but that response has expired"),
        "{notes:?}"
    );
    old.again().unwrap();

    let unrelated = "{action: Deny, to: [{networks: [192.0.2.0/24]}]}, ";
    site.apply(&policy(unrelated));
    old.many(100).unwrap();
    site.lab.stop("n1").unwrap();
    site.lab.start("n1").unwrap();
    old.many(100).unwrap();
    site.lab.kill("n1").unwrap();
    site.lab.start("n1").unwrap();
    old.many(100).unwrap();
    site.connect(CLIENT, host(4));
    assert!(site.denies(CLIENT, host(1)));

    site.apply(&policy("").replace("'*.good.test', ", ""));
    eventually("a connection ends with its name", || old.again().is_err());
    site.finish();
}

#[test]
fn connections_and_lookups_that_predate_the_first_policy_count() {
    let extra = "[domain_policy]\nlifetime_min_s = 5\n";
    let mut site = Site::without_policy(Source::Manifests, "first", extra);
    site.look_up(CLIENT, "long.good.test");
    site.look_up(CLIENT, "www.good.test");
    let [mut allowed, mut other] = [1, 2].map(|last| site.connect(CLIENT, host(last)));
    let exact = SocketAddr::new(site.look_up(CLIENT, "exact.test")[0], PORT);
    let datagrams = udp_socket(&site.lab.namespace(CLIENT).unwrap(), exact).unwrap();
    ask(&datagrams).unwrap();
    let expired = Instant::now() + Duration::from_secs(6);
    site.lab.stop("n1").unwrap();
    site.lab.start("n1").unwrap();
    eventually("the lookup expires", || allowed.again().is_ok() && Instant::now() > expired);

    site.move_name();
    site.apply(&policy(""));
    eventually("the old lookup opens no more connections", || {
        ask(&datagrams).unwrap();
        site.denies(CLIENT, host(1))
    });
    ask(&datagrams).unwrap();
    allowed.many(100).unwrap();
    site.connect(CLIENT, host(4));
    assert!(other.again().is_err() && site.denies(NEIGHBOR, host(4)));
    site.finish();
}

#[test]
fn an_address_in_use_stays_allowed_while_the_name_has_it() {
    let site = Site::up(Source::Manifests, "kept", "[domain_policy]\nlifetime_min_s = 12\n");
    site.look_up(CLIENT, "www.good.test");
    let expired = Instant::now() + Duration::from_secs(14);
    eventually("the pod's own lookup has expired", || {
        site.connect(CLIENT, host(1));
        Instant::now() > expired
    });

    site.move_name();
    within(Duration::from_secs(60), || site.denies(CLIENT, host(1)).then_some(()).ok_or("allowed"));
    site.finish();
}

#[test]
fn a_name_that_another_resolver_has_answered_is_allowed() {
    let site = Site::up(Source::Manifests, "cache", "");
    site.connect_late(CLIENT, ([203, 0, 113, 10], PORT).into());

    // A cache on the node forwards the queries of its clients.
    assert!(site.denies(CLIENT, host(1)));
    site.look_up("n1", "www.good.test");
    site.look_up("n1", "bad.test");
    site.connect_late(CLIENT, host(1));
    assert!(site.denies(CLIENT, host(2)));
    site.finish();
}

#[test]
fn a_name_may_lead_to_an_external_address_of_a_service() {
    let site = Site::up(Source::Manifests, "balancer", "");
    let endpoint = address(&pod(&site.lab, NEIGHBOR).addresses, true);
    serve(&site.lab, NEIGHBOR, 9000);
    let objects = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: login, namespace: lab}}, spec: \
         {{externalIPs: [198.51.100.1], ports: [{{name: a, port: {PORT}}}, {{name: b, port: 81}}]}}}}\n---\n\
         {{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, metadata: \
         {{name: login, namespace: lab, labels: {{kubernetes.io/service-name: login}}}}, \
         ports: [{{name: a, port: 9000}}, {{name: b, port: {PORT}}}], endpoints: [{{addresses: [{endpoint}]}}]}}"
    );
    fs::write(site.lab.manifests().join("login.yaml"), objects).unwrap();
    eventually("the name leads to the Service", || {
        site.explain("www.good.test", PORT).answer.endpoints == [format!("{endpoint}:9000")]
    });

    site.look_up(CLIENT, "www.good.test");
    site.connect(CLIENT, host(1));
    assert_eq!(site.explain("198.51.100.1", PORT).answer.verdict, Verdict::Forward);
    assert!(
        site.denies(CLIENT, SocketAddr::new(host(1).ip(), 81)),
        "the rule has the Service's port"
    );
    assert!(site.denies(CLIENT, SocketAddr::new(endpoint, PORT)));
    site.finish();
}

#[test(costly)]
fn ten_thousand_lookups_harm_no_connection_and_no_other_pod() {
    let site = Site::up(Source::Manifests, "flood", "[domain_policy]\nlifetime_min_s = 3600\n");
    site.look_up(NEIGHBOR, "www.good.test");
    site.look_up(CLIENT, "www.good.test");
    let mut open = site.connect(CLIENT, host(1));
    let name = |number: u32| {
        let address = Ipv4Addr::from_bits(0x6440_0000 + number);
        format!("h-{}.flood.good.test", address.to_string().replace('.', "-"))
    };
    for batch in Vec::from_iter((0..10_000).map(name)).chunks(50) {
        assert_eq!(look_up(&site.lab, CLIENT, batch, RecordType::A).len(), batch.len());
    }
    let text = metrics(&site.lab);
    let value = |name| {
        text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse::<f64>().unwrap()
    };
    assert!(
        value("weft_domain_lookups ") <= 4097.0
            && value("weft_domain_lookups_evicted_total ") > 5000.0
    );

    site.apply(&policy("{action: Deny, to: [{networks: [192.0.2.0/24]}]}, "));
    open.many(100).unwrap();
    site.connect(NEIGHBOR, host(1));
    site.look_up(CLIENT, "long.good.test");
    site.connect(CLIENT, host(4));
    site.finish();
}
