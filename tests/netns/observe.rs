//! `weft capture` and `weft trace`.

use std::fs;
use std::net::SocketAddr;
use std::ops::ControlFlow;

use api::observe::{CaptureLine, CaptureQuery};
use lab::{Lab, LabConfig};
use plan::explain::{Query, Verdict};

use crate::common::manual::shell;
use crate::common::place::pod;
use crate::common::service::{serve, tcp};
use crate::common::{
    NFT, PING, TestLab, eventually, nft, require_fast_path, require_labs, require_programs,
};

const OBJECTS: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: lab}, spec: {selector: {lab/pod: n2-p1}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: only, namespace: lab}, spec: {
  podSelector: {matchLabels: {lab/pod: n2-p1}}, ingress: [{from: [{podSelector: {matchLabels: {lab/pod: n1-p1}}}]}]}}";

fn cluster(name: &str, extra: &str) -> TestLab {
    let lab = TestLab::up(LabConfig { nodes: 2, extra: extra.to_owned(), ..LabConfig::new(name) });
    fs::write(lab.manifests().join("objects.yaml"), OBJECTS).unwrap();
    serve(&lab, "n2-p1", 8080);
    eventually("the objects apply", || {
        let counts = |node| lab.admin(node).unwrap().status().unwrap().objects.accepted == 2;
        counts("n1")
            && counts("n2")
            && lab
                .admin("n1")
                .unwrap()
                .explain(&query("n1-p1", "web"))
                .is_ok_and(|it| it.answer.verdict == Verdict::Forward)
    });
    let server = SocketAddr::new(pod(&lab, "n2-p1").addresses[0], 8080);
    eventually("the client is allowed", || tcp(&lab.namespace("n1-p1").unwrap(), server).is_ok());
    lab
}

fn query(from: &str, to: &str) -> Query {
    Query {
        from: format!("lab/{from}"),
        to: format!("lab/{to}"),
        port: "80".into(),
        protocol: None,
        node: None,
    }
}

fn check_traces(lab: &Lab) {
    let trace = |from, to| lab.admin("n1").unwrap().trace(&query(from, to)).unwrap();
    let ways = |hops: &[(String, api::observe::Hop)]| {
        Vec::from_iter(hops.iter().map(|(node, hop)| {
            format!("{node}: {}", hop.to.as_ref().or(hop.dropped.as_ref()).unwrap())
        }))
    };
    let allowed = trace("n1-p1", "web");
    assert_eq!(ways(&allowed.request), ["n1: node n2", "n2: pod lab/n2-p1"]);
    assert_eq!(ways(&allowed.reply), ["n2: node n1", "n1: pod lab/n1-p1"]);
    assert!(
        allowed.success && allowed.request[0].1.after.unwrap()[1].port() == 8080,
        "{allowed:?}"
    );
    let denied = trace("n1-p2", "web");
    assert_eq!(ways(&denied.request), ["n1: node n2", "n2: policy_denied_ingress"]);
    assert!(!denied.success && denied.policies["ingress"].contains("only"), "{denied:?}");
    let refused = trace("n1-p2", "n2-p2");
    assert!(refused.result.contains("refused") && refused.reply.len() == 2, "{refused:?}");
    let error = lab.admin("n1").unwrap().trace(&query("n2-p2", "web")).unwrap_err();
    assert!(error.to_string().contains("run the trace on n2"), "{error}");
}

#[test]
fn a_trace_shows_both_nodes_and_explain_knows_a_dead_tunnel() {
    require_labs();
    require_programs(&[NFT]);
    let lab = cluster("trace", "");
    check_traces(&lab);
    nft(
        &lab.namespace("n2").unwrap(),
        "add table inet t; add chain inet t c { type filter hook input priority 0; }; add rule inet t c udp dport 4789 drop",
    );
    let admin = lab.admin("n1").unwrap();
    eventually("explain reports the tunnel", || {
        let answer = admin.explain(&query("n1-p1", "web")).unwrap().answer;
        answer.verdict == Verdict::Drop && answer.reason.contains("tunnel")
    });
    let lost = admin.trace(&query("n1-p1", "web")).unwrap();
    assert!(!lost.success && lost.request.len() == 1 && lost.silent_nodes.is_empty(), "{lost:?}");
    lab.finish();
}

#[test(costly)]
fn the_fast_path_is_captured_and_tshark_reads_the_verdicts() {
    require_fast_path();
    require_programs(&[PING, ("tshark", "tshark")]);
    let lab = cluster("capture", "[fast_path]\nmode = \"required\"\n");
    check_traces(&lab);
    let [open, closed] = ["n2-p2", "n2-p1"].map(|name| pod(&lab, name).addresses[0]);
    let mut pings = [open, closed].map(|to| {
        lab.command("n1-p2", "ping")
            .unwrap()
            .args(["-qi", "0.05", &to.to_string()])
            .spawn()
            .unwrap()
    });
    let output = shell(&lab, &format!(
        "weft capture --node n2 --pod n2-p2 --address {open} --count 4 -w open.pcapng
        if weft capture --node n2 --count 1 -w open.pcapng; then exit 1; fi
        tshark -r open.pcapng -T fields -e icmp.type -e frame.comment
        weft capture --node n2 --dropped --pod lab/n1-p2 --count 1 -w - | tshark -r - -T fields -e icmp.type -e frame.comment"
    ));
    for expected in [
        "8\treceived from node n1, delivered to pod lab/n2-p2",
        "0\treceived from pod lab/n2-p2, sent through the tunnel to node n1",
        "8\treceived from node n1, dropped: policy_denied_ingress",
    ] {
        assert!(output.contains(expected), "{expected}\n{output}");
    }
    let admin = lab.admin("n2").unwrap();
    admin
        .capture(&CaptureQuery::default(), |line| {
            // The client's runtime occupies this thread.
            let status = std::thread::scope(|scope| scope.spawn(|| admin.fast_path()).join());
            assert_eq!(status.unwrap().unwrap().pods, 0);
            if matches!(line, CaptureLine::Packet { .. }) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })
        .unwrap();
    eventually("the pods return to the kernel", || admin.fast_path().unwrap().pods == 2);
    for ping in &mut pings {
        ping.kill().unwrap();
        ping.wait().unwrap();
    }
    lab.finish();
}
