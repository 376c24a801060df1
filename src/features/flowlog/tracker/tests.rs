use super::*;
use crate::file;
use crate::fixtures::{at, edge};
use crate::model::Edge;

const SERVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

/// The server's node denies port 23.
struct Fixed;

impl Network for Fixed {
    fn path(&mut self, connection: Metered, answered: bool) -> Option<Arc<Path>> {
        let is_denied = connection.denied.is_some() || (connection.endpoint.1 == 23 && !answered);
        let verdict = if is_denied { Verdict::Denied } else { Verdict::Allowed };
        let edge = Edge {
            verdict,
            protocol: connection.protocol.to_string().into(),
            ..edge("web", "db", connection.endpoint.1)
        };
        Some(Arc::new(Path { edge, ..Path::default() }))
    }

    fn is_reply(&self, _: &Tuple) -> Option<bool> {
        None
    }

    fn policy_generation(&self) -> u64 {
        1
    }
}

fn request(port: u16, tcp_flags: u8, bytes: u64) -> Sample {
    let before = Tuple {
        source: ([10, 0, 0, 1].into(), 40_000),
        destination: (SERVER, port),
        protocol: FlowProtocol::Tcp,
    };
    let opens = tcp_flags & SYN != 0;
    Sample {
        before,
        after: before,
        is_from_tunnel: false,
        is_to_tunnel: true,
        denied: None,
        lacks_endpoint: false,
        opens,
        tcp_flags,
        packets: 1,
        bytes,
    }
}

fn reply(port: u16, tcp_flags: u8, bytes: u64) -> Sample {
    let sample = request(port, tcp_flags, bytes);
    Sample {
        before: sample.before.inverse(),
        after: sample.before.inverse(),
        opens: false,
        ..sample
    }
}

/// Returns the edges after samples that are 400 ms apart.
fn edges(samples: &[Sample]) -> Vec<String> {
    let (mut tracker, mut history) = (Tracker::new([(SERVER, 50_051)], 0), History::new(at(0)));
    for (now_ms, sample) in (0..).step_by(400).zip(samples) {
        tracker.add(sample, &mut Fixed, &mut history, now_ms);
        tracker.sweep(&mut history, now_ms, false);
    }
    tracker.sweep(&mut history, 60_000, true);
    let lines = history.parts.iter().zip(["unanswered", "answered"]).flat_map(|(part, kind)| {
        part.edges.iter().map(move |(edge, record)| {
            let Counts { connections, bytes_sent, bytes_received } = record.series.since(0);
            format!(
                "{connections} to {} {} {kind} {bytes_sent}/{bytes_received}",
                edge.port,
                edge.verdict.as_str()
            )
        })
    });
    lines.collect()
}

#[test]
fn a_repeated_syn_is_one_connection_and_a_reused_port_is_two() {
    let once = [
        request(80, SYN, 0),
        request(80, SYN, 0),
        reply(80, SYN, 0),
        request(80, FIN, 5),
        reply(80, FIN, 7),
    ];
    assert_eq!(edges(&once), ["1 to 80 allowed answered 5/7"]);
    assert_eq!(edges(&once.repeat(2)), ["2 to 80 allowed answered 10/14"]);
}

#[test]
fn a_refusal_is_no_answer_and_a_stray_reset_no_connection() {
    assert_eq!(
        edges(&[request(80, SYN, 0), reply(80, RST, 0), reply(81, RST, 0)]),
        ["1 to 80 allowed unanswered 0/0"]
    );
}

#[test]
fn an_earlier_connection_keeps_its_direction_and_is_not_counted_again() {
    for port in [80, 50_051] {
        let expected = [format!("0 to {port} allowed answered 5/7")];
        assert_eq!(edges(&[reply(port, 0, 7), request(port, 0, 5)]), expected);
        assert_eq!(edges(&[request(port, 0, 5), reply(port, 0, 7)]), expected);
    }
}

#[test]
fn the_verdict_follows_the_packets() {
    assert_eq!(edges(&[request(23, SYN, 0)]), ["1 to 23 denied unanswered 0/0"]);
    assert_eq!(edges(&[request(23, SYN, 5), reply(23, SYN, 7)]), ["1 to 23 allowed answered 5/7"]);
    let cut = Sample { denied: Some(Direction::Egress), ..request(80, 0, 3) };
    assert_eq!(
        edges(&[request(80, SYN, 5), reply(80, SYN, 7), cut, cut]),
        ["1 to 80 denied unanswered 6/0", "1 to 80 allowed answered 5/7"]
    );
}

#[test]
fn a_scan_loses_no_connection_and_a_full_table_counts_its_losses() {
    let (mut tracker, mut history) = (Tracker::new([], 0), History::new(at(0)));
    let accepted = |port| [request(port, SYN, 0), reply(port, SYN, 0)];
    let scan = (100..60_200).map(|port| request(port, SYN, 0));
    for sample in accepted(80).into_iter().chain(scan).chain(accepted(81)) {
        tracker.add(&sample, &mut Fixed, &mut history, 0);
    }
    assert_eq!((tracker.open.len(), tracker.lost), (102, 0));
    tracker.sweep(&mut history, 0, true);
    assert_eq!(history.parts.each_ref().map(|part| part.connections.len()), [5000, 2]);

    for sample in (1..=50_100).flat_map(accepted) {
        tracker.add(&sample, &mut Fixed, &mut history, 0);
    }
    assert_eq!((tracker.open.len(), tracker.lost), (50_000, 100));
}

#[test]
fn a_udp_stream_from_the_server_keeps_its_direction_after_a_crash() {
    let udp = |sample: Sample| {
        let before = Tuple { protocol: FlowProtocol::Udp, ..sample.before };
        Sample { before, after: before, ..sample }
    };
    let (mut first, mut history) = (Tracker::new([], 0), History::new(at(0)));
    first.add(&udp(request(50_000, 0, 5)), &mut Fixed, &mut history, 0);
    first.add(&udp(reply(50_000, 0, 5)), &mut Fixed, &mut history, 0);
    // The server's node records nothing.
    first.open.values_mut().for_each(|open| open.path = None);
    let before = History { open_flows: first.open_flows(), ..History::new(at(0)) };
    let saved = file::Snapshot::of(&before, at(0)).encode().unwrap();
    file::read(&saved, &mut history, &mut Default::default(), at(5)).unwrap();
    // Only the history knows the first flow, and only the ports tell the second.
    for port in [50_000, 5004] {
        let mut next = Tracker::new([], 0);
        next.resume(&history);
        next.add(&udp(reply(port, 0, 7)), &mut Fixed, &mut history, 5000);
        let flow = next.connections().next().unwrap();
        assert_eq!((flow.destination, flow.resumed), ((SERVER, port).into(), true));
        assert_eq!(
            next.direct_udp_flows().len(),
            usize::from(port == 50_000),
            "a guess opens nothing"
        );
    }
}

#[test]
fn a_new_rule_begins_a_record_unless_the_connection_only_closes() {
    struct Auditing;
    impl Network for Auditing {
        fn path(&mut self, _: Metered, _: bool) -> Option<Arc<Path>> {
            let edge = Edge { verdict: Verdict::Audited, ..edge("web", "db", 80) };
            Some(Arc::new(Path { edge, ..Path::default() }))
        }

        fn is_reply(&self, _: &Tuple) -> Option<bool> {
            None
        }

        fn policy_generation(&self) -> u64 {
            2
        }
    }
    for (next, records) in [(request(80, 0, 5), 2), (request(80, FIN, 0), 1)] {
        let (mut tracker, mut history) = (Tracker::new([], 0), History::new(at(0)));
        for sample in [request(80, SYN, 0), reply(80, SYN, 0)] {
            tracker.add(&sample, &mut Fixed, &mut history, 0);
        }
        for sample in [next, reply(80, 0, 0)] {
            tracker.add(&sample, &mut Auditing, &mut history, 0);
        }
        tracker.sweep(&mut history, 0, true);
        assert_eq!(history.part(true).connections.len(), records);
    }
}
