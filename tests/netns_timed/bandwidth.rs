//! Pod rate limits (the `bandwidth` capability), measured in both directions.

// Clippy's test exemption does not cover helper functions.
#![allow(clippy::unwrap_used)]

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::container::{Container, addresses};
use crate::common::{TestLab, eventually, require_labs, require_programs};
use lab::{LabConfig, Namespace};
use serde_json::{Value, json};

const NODE: &str = "n1";
const FAR_POD: &str = "n2-p1";
/// Allowed deviation from the configured rate.
const TOLERANCE: f64 = 0.03;

#[test(costly)]
fn rate_limits_apply_and_update_live() {
    require_labs();
    require_programs(&[("iperf3", "iperf3")]);
    let lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("bandwidth") });
    let pod = Container::new(&lab, NODE, "limited");
    let far = lab.namespace(FAR_POD).unwrap();
    let near = lab.namespace("n1-p1").unwrap();
    // The second case updates a running pod and needs only one direction. The last removes the
    // limits.
    for (ingress, egress, ways) in
        [(80_000_000_u64, 40_000_000_u64, 3), (20_000_000, 60_000_000, 1)]
    {
        let result = add(&pod, ingress, egress);
        let [v4, v6] = addresses(&result)[..] else { panic!("{result}") };
        for (address, from) in [(v4, &far), (v6, &far), (v4, &near)].into_iter().take(ways) {
            assert_rate(&format!("TCP to {address}"), ingress, || {
                iperf(&pod.namespace, from, address, &[])
            });
            assert_rate(&format!("TCP from {address}"), egress, || {
                iperf(&pod.namespace, from, address, &["-R"])
            });
        }
        // Send above the limit. The received rate must still reach it.
        for (what, from, to, address, wanted) in [
            ("to", &far, &pod.namespace, v4, ingress),
            ("from", &pod.namespace, &far, address_of(&lab, FAR_POD), egress),
        ] {
            assert_rate(&format!("UDP {what} the pod"), wanted, || {
                flood(from, to, address, wanted * 5 / 4)
            });
        }
    }
    let free = pod.add();
    let rate = iperf(&pod.namespace, &near, addresses(&free)[0], &[]);
    assert!(rate > 200_000_000.0, "the limit is removed: {rate}");
    pod.del();
    lab.finish();
}

#[test]
fn limits_outlive_the_daemon() {
    require_labs();
    require_programs(&[("iperf3", "iperf3")]);
    let mut lab = TestLab::up(LabConfig { nodes: 2, pods_per_node: 1, ..LabConfig::new("limits") });
    let pod = Container::new(&lab, NODE, "limited");
    let result = add(&pod, 30_000_000, 30_000_000);
    lab.kill(NODE).unwrap();
    lab.start(NODE).unwrap();
    let far = lab.namespace(FAR_POD).unwrap();
    assert_rate("after a restart", 30_000_000, || {
        iperf(&pod.namespace, &far, addresses(&result)[0], &[])
    });
    pod.del();
    lab.finish();
}

#[track_caller]
fn add(pod: &Container, ingress: u64, egress: u64) -> Value {
    let mut config = pod.config();
    let burst = 400_000;
    config["runtimeConfig"] = json!({ "bandwidth": {
        "ingressRate": ingress, "ingressBurst": burst, "egressRate": egress, "egressBurst": burst
    } });
    pod.call("ADD", &config).unwrap()
}

/// Measures bits per second with iperf3, from `client` to `server` at `address`.
#[track_caller]
fn iperf(server: &Namespace, client: &Namespace, address: IpAddr, options: &[&str]) -> f64 {
    let start = |on: &Namespace, arguments: &[&str]| {
        let mut command = Command::new("iperf3");
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        on.start_inside(&mut command, true).unwrap();
        command.spawn().unwrap()
    };
    let mut listening = start(server, &["-s", "-1"]);
    let address = address.to_string();
    let arguments = [&["-c", &address, "-t", "4", "-O", "1", "-J"], options].concat();
    let mut answer = Value::Null;
    // The server takes a moment to listen.
    eventually("iperf3 connects", || {
        let output = start(client, &arguments).wait_with_output().unwrap();
        answer = serde_json::from_slice(&output.stdout).unwrap_or_default();
        answer["error"].is_null() && answer["end"].is_object()
    });
    listening.wait().unwrap();
    let sum = &answer["end"]["sum_received"];
    sum["bits_per_second"].as_f64().unwrap_or_else(|| panic!("{answer}"))
}

/// Retries a measurement that is out of range, because a brief stall shifts bytes between
/// intervals.
#[track_caller]
fn assert_rate(what: &str, wanted: u64, measure: impl Fn() -> f64) {
    let is_met = (0..3).any(|_| {
        let found = measure();
        let off = found / wanted as f64 - 1.0;
        let (found, wanted, percent) = (found / 1e6, wanted as f64 / 1e6, off * 100.0);
        eprintln!("{what}: {found:.1} of {wanted:.1} Mbit/s ({percent:+.1} %)");
        off.abs() < TOLERANCE
    });
    assert!(is_met, "{what}: never near {wanted} bit/s");
}

/// Flood payload size, and the IPv4 and UDP headers that also count towards the rate.
const PAYLOAD: usize = 1200;
const HEADERS: usize = 20 + 8;

/// Sends datagrams at `rate_bps` for a few seconds and returns the received bits per second. iperf3
/// is unsuitable: it counts packets sent before the receiver starts as lost.
#[track_caller]
fn flood(from: &Namespace, to: &Namespace, address: IpAddr, rate_bps: u64) -> f64 {
    let any: IpAddr = [0; 4].into();
    let receiver = to.run(|| UdpSocket::bind((any, 0)).unwrap()).unwrap();
    receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let target = SocketAddr::new(address, receiver.local_addr().unwrap().port());
    let sender = from.run(|| UdpSocket::bind((any, 0)).unwrap()).unwrap();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| send_at(&sender, target, rate_bps, &is_over));
        let mut datagram = [0; PAYLOAD];
        let mut receive = || {
            receiver.recv(&mut datagram).unwrap();
            Instant::now()
        };
        // By then the initial burst and queue fill have passed.
        let begun = receive();
        let mut first = begun;
        while first < begun + Duration::from_secs(1) {
            first = receive();
        }
        let (mut count, mut last) = (0_u32, first);
        while last < first + Duration::from_secs(4) {
            last = receive();
            count += 1;
        }
        is_over.store(true, Ordering::Relaxed);
        f64::from(count) * ((PAYLOAD + HEADERS) * 8) as f64 / (last - first).as_secs_f64()
    })
}

/// Sleeps between sends to pace them.
#[allow(clippy::disallowed_methods)]
fn send_at(socket: &UdpSocket, target: SocketAddr, rate_bps: u64, is_over: &AtomicBool) {
    let begun = Instant::now();
    let each = Duration::from_secs_f64(((PAYLOAD + HEADERS) * 8) as f64 / rate_bps as f64);
    let mut sent = 0;
    // Also stop if the receiver has given up.
    while !is_over.load(Ordering::Relaxed) && begun.elapsed() < Duration::from_secs(20) {
        while each * sent < begun.elapsed() {
            // A full buffer is expected under the rate limit.
            let _ = socket.send_to(&[0; PAYLOAD], target);
            sent += 1;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn address_of(lab: &TestLab, pod: &str) -> IpAddr {
    *lab.state().pod(pod).unwrap().1.addresses.iter().find(|address| address.is_ipv4()).unwrap()
}
