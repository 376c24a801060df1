//! Path probing tests over a simulated lossy link in virtual time.

use proptest::prelude::*;

use super::*;

const SMALL: u16 = 96;
const MAX: u16 = 1500;
const IDLE: Duration = Duration::from_secs(1);

/// Deadline for detecting any change, with or without traffic.
const NOTICED: Duration = Duration::from_secs(3);

/// A path, its simulated link and the clock.
struct Bench {
    probe: PathProbe,
    start: Instant,
    now: Instant,
    /// Longest packet that passes; 0 passes nothing.
    wire: u16,
    /// Loses one in this many probes.
    lose_one_in: Option<u64>,
    /// The number of probes that the link's queue takes at once.
    burst_max: usize,
    rtt: Duration,
    replies: Vec<(Instant, u64)>,
    nonce: u64,
    sent: u64,
    sent_bytes: u64,
    findings: Vec<(Duration, PathEvent)>,
}

impl Bench {
    fn with(max: u16, wire: u16, rtt: Duration) -> Self {
        let start = Instant::now();
        Self {
            probe: PathProbe::new(SMALL, max, IDLE, start, Some(start)),
            start,
            now: start,
            wire,
            lose_one_in: None,
            burst_max: usize::MAX,
            rtt,
            replies: Vec::new(),
            nonce: 0,
            sent: 0,
            sent_bytes: 0,
            findings: Vec::new(),
        }
    }

    /// Creates a path over a lossless link, with or without traffic.
    fn good(is_active: bool) -> Self {
        let mut bench = Self::with(MAX, MAX, Duration::from_millis(1));
        bench.probe.set_active(is_active, bench.now);
        bench
    }

    fn active() -> Self {
        Self::good(true)
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.turn();
            let next = self.replies.iter().map(|(at, _)| *at).min();
            let next = next.into_iter().chain(self.probe.poll_timeout()).min().unwrap();
            // The real monitor wakes up slightly late.
            let next = next.max(self.now + Duration::from_micros(100));
            if next > end {
                self.now = end;
                return;
            }
            self.now = next;
        }
    }

    fn turn(&mut self) {
        let now = self.now;
        let (arrived, later): (Vec<_>, _) = self.replies.iter().partition(|(at, _)| *at <= now);
        self.replies = later;
        for (at, nonce) in arrived {
            // The oldest probes are untracked if too many are in flight.
            let _known = self.probe.handle_reply(nonce, 1450, at);
        }
        self.probe.handle_timeout(now);
        let mut burst = 0;
        while let Some(size) = self.probe.poll_transmit(|| self.nonce + 1, now) {
            burst += 1;
            self.nonce += 1;
            self.sent += 1;
            self.sent_bytes += u64::from(size);
            let scrambled = self.nonce.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33;
            let is_lost = self.lose_one_in.is_some_and(|n| scrambled.is_multiple_of(n));
            if size <= self.wire && !is_lost && burst <= self.burst_max {
                self.replies.push((now + self.rtt, self.nonce));
            }
        }
        while let Some(finding) = self.probe.poll_finding() {
            self.findings.push((now - self.start, finding));
        }
    }

    fn seconds(&mut self, seconds: u64) {
        self.run(Duration::from_secs(seconds));
    }

    fn take(&mut self) -> Vec<PathEvent> {
        self.findings.drain(..).map(|(_, finding)| finding).collect()
    }

    fn narrow(to: u16) -> PathEvent {
        PathEvent::Mtu { from: MAX, to, cause: Cause::Probes }
    }
}

#[test]
fn healthy_path_comes_up_with_few_probes() {
    let mut bench = Bench::with(MAX, MAX, Duration::from_millis(2));
    bench.seconds(59);
    assert_eq!(bench.take(), [PathEvent::Up { after: None }]);
    assert!((60..=61).contains(&bench.sent), "{} in a minute", bench.sent);
    assert_eq!(bench.sent_bytes, bench.sent * u64::from(MAX));
    let report = bench.probe.report();
    assert_eq!((report.state, report.mtu, report.max), (PathState::Up, MAX, MAX));
    assert_eq!((report.rtt, report.loss), (Some(Duration::from_millis(2)), Some(0.0)));
    assert_eq!(report.back, Some(1450));
}

#[test]
fn active_path_gets_two_full_size_probes_per_second() {
    let mut bench = Bench::active();
    bench.seconds(10);
    assert!((19..=21).contains(&bench.sent), "{}", bench.sent);
    assert_eq!(bench.sent_bytes, bench.sent * u64::from(MAX));
}

#[test]
fn failure_and_recovery_are_detected() {
    for (at_ms, is_active) in (0..2000).step_by(70).flat_map(|at| [(at, true), (at, false)]) {
        let mut bench = Bench::good(is_active);
        bench.run(Duration::from_millis(5000 + at_ms));
        assert_eq!(bench.take(), [PathEvent::Up { after: None }]);
        bench.wire = 0;
        bench.run(NOTICED);
        assert_eq!(bench.take(), [PathEvent::Down], "cut at {at_ms} ms");
        assert_eq!(bench.probe.report().state, PathState::Down);
        assert_eq!(bench.probe.mtu(), MAX, "an outage does not change the MTU");
        bench.seconds(70);
        assert_eq!(bench.take(), []);
        assert_eq!(bench.probe.report().loss, Some(1.0));
        bench.wire = MAX;
        bench.run(NOTICED);
        let findings = bench.take();
        assert!(matches!(&findings[..], [PathEvent::Up { after: Some(_) }]), "{findings:?}");
    }
}

#[test]
fn unanswered_path_is_down() {
    let mut bench = Bench::with(MAX, 0, Duration::from_millis(1));
    bench.run(NOTICED);
    assert_eq!(bench.take(), [PathEvent::Down]);
    let sent = bench.sent;
    bench.seconds(60);
    assert!((29..=31).contains(&(bench.sent - sent)), "{} in a minute", bench.sent - sent);
}

#[test]
fn black_hole_mtu_is_found_exactly() {
    for wire in (UNDERLAY_MTU_MIN..MAX).step_by(37).chain([577, 1280, 1400, 1419, 1498, 1499]) {
        for (rtt_ms, is_active) in
            [0, 1, 20, 50].into_iter().flat_map(|ms| [(ms, true), (ms, false)])
        {
            let mut bench = Bench::good(is_active);
            bench.rtt = Duration::from_millis(rtt_ms);
            bench.run(Duration::from_millis(5000 + u64::from(wire) % 1000));
            bench.take();
            bench.wire = wire;
            bench.run(NOTICED);
            assert_eq!(bench.take(), [Bench::narrow(wire)], "at {rtt_ms} ms");
            assert_eq!(bench.probe.report().state, PathState::Up);
        }
    }
}

#[test]
fn jumbo_path_mtu_reduction_is_detected() {
    let mut bench = Bench::with(9000, 9000, Duration::from_millis(1));
    bench.probe.set_active(true, bench.now);
    bench.seconds(5);
    bench.take();
    for wire in [8999, 4321, 1500, 1492] {
        let from = bench.probe.mtu();
        bench.wire = wire;
        bench.run(NOTICED);
        assert_eq!(bench.take(), [PathEvent::Mtu { from, to: wire, cause: Cause::Probes }]);
    }
}

#[test]
fn mtu_is_clamped_to_minimum() {
    let mut bench = Bench::active();
    bench.seconds(5);
    bench.wire = 300;
    bench.run(NOTICED);
    assert_eq!(bench.take(), [PathEvent::Up { after: None }, Bench::narrow(UNDERLAY_MTU_MIN)]);
}

#[test]
fn reduced_mtu_is_retried_with_backoff() {
    let mut bench = Bench::active();
    bench.wire = 1400;
    bench.seconds(5);
    assert_eq!(bench.take(), [PathEvent::Up { after: None }, Bench::narrow(1400)]);
    bench.wire = MAX;
    bench.run(RAISE_MIN);
    assert_eq!(bench.take(), [PathEvent::Mtu { from: 1400, to: MAX, cause: Cause::Probes }]);

    bench.wire = 1400;
    bench.seconds(5);
    bench.seconds(24 * 3600);
    bench.take();
    bench.wire = 1450;
    let changed = bench.now;
    while bench.probe.mtu() == 1400 {
        bench.seconds(1);
    }
    assert!(bench.now - changed <= RAISE_MAX + NOTICED);
    assert_eq!(bench.take(), [PathEvent::Mtu { from: 1400, to: 1450, cause: Cause::Probes }]);
    bench.wire = MAX;
    bench.run(RAISE_MIN + NOTICED);
    assert_eq!(
        bench.take(),
        [PathEvent::Mtu { from: 1450, to: MAX, cause: Cause::Probes }],
        "soon"
    );
}

#[test]
fn random_loss_changes_neither_mtu_nor_state() {
    for one_in in [3, 5, 10, 50] {
        let mut bench = Bench::active();
        bench.lose_one_in = Some(one_in);
        bench.seconds(600);
        assert_eq!(bench.take(), [PathEvent::Up { after: None }], "one in {one_in}");
        let loss = bench.probe.report().loss.unwrap();
        let expected = 1.0 / one_in as f32;
        assert!((loss - expected).abs() < 0.25, "{loss} of {expected}");
    }
}

#[test]
fn a_short_queue_does_not_lower_the_mtu() {
    for burst_max in 1..4 {
        let mut bench = Bench::active();
        bench.burst_max = burst_max;
        bench.lose_one_in = Some(10);
        bench.seconds(600);
        assert_eq!(bench.take(), [PathEvent::Up { after: None }], "{burst_max} at once");
    }
}

#[test]
fn lossy_path_mtu_converges_and_recovers() {
    let mut bench = Bench::active();
    bench.lose_one_in = Some(20);
    bench.seconds(5);
    bench.wire = 1400;
    bench.run(NOTICED);
    let mtu = bench.probe.mtu();
    assert!((1350..=1400).contains(&mtu), "{mtu}");
    bench.seconds(60);
    assert_eq!(bench.probe.mtu(), 1400, "the MTU recovers from random loss");
    bench.wire = MAX;
    bench.seconds(120);
    assert_eq!(bench.probe.mtu(), MAX);
}

#[test]
fn late_replies_are_accepted() {
    let mut bench = Bench::active();
    bench.seconds(5);
    bench.take();
    // A sudden delay longer than any round, as if both daemons had stalled.
    bench.rtt = Duration::from_millis(900);
    bench.seconds(2);
    bench.rtt = Duration::from_millis(1);
    bench.seconds(20);
    assert_eq!(bench.take(), [], "nothing was wrong with the path");
    assert_eq!(bench.probe.mtu(), MAX);
}

#[test]
fn kernel_mtu_applies_until_it_expires() {
    let mut bench = Bench::active();
    bench.seconds(5);
    bench.take();
    let (wire, now) = (1400, bench.now);
    bench.wire = wire;
    bench.probe.handle_kernel(wire, now);
    assert!(bench.probe.is_narrow_by_kernel());
    bench.run(Duration::ZERO);
    let reported = PathEvent::Mtu { from: MAX, to: wire, cause: Cause::Kernel };
    assert_eq!(bench.take(), [reported]);
    bench.wire = MAX;
    bench.seconds(300);
    assert_eq!(bench.take(), [], "the kernel would refuse longer ones");
    bench.probe.handle_kernel(MAX, bench.now);
    bench.run(NOTICED);
    assert_eq!(bench.take(), [PathEvent::Mtu { from: wire, to: MAX, cause: Cause::Probes }]);
    assert!(!bench.probe.is_narrow_by_kernel());
}

#[test]
fn interface_mtu_change_is_applied() {
    let mut bench = Bench::active();
    bench.seconds(5);
    bench.probe.set_max(1400, bench.now);
    assert_eq!(bench.probe.mtu(), 1400);
    bench.wire = 9000;
    bench.probe.set_max(9000, bench.now);
    assert_eq!(bench.probe.mtu(), 9000);
    bench.take();
    bench.wire = 1500;
    bench.run(NOTICED);
    assert_eq!(bench.probe.mtu(), 1500);
    // The path is the bottleneck, so an interface change does not raise the MTU.
    bench.probe.set_max(8000, bench.now);
    assert_eq!(bench.probe.mtu(), 1500);
}

#[test]
fn unsent_probe_is_not_a_loss() {
    let start = Instant::now();
    let mut probe = PathProbe::new(SMALL, MAX, IDLE, start, Some(start));
    let mut now = start;
    for nonce in 0..200 {
        probe.handle_timeout(now);
        while let Some(size) = probe.poll_transmit(|| nonce, now) {
            assert_eq!(size, MAX, "no search");
            probe.handle_unsent(nonce, now);
        }
        now += Duration::from_millis(50);
    }
    assert_eq!(probe.poll_finding(), None);
    assert_eq!(probe.report().loss, None);
}

#[test]
fn unsolicited_replies_are_ignored() {
    let mut bench = Bench::active();
    assert!(!bench.probe.handle_reply(77, 1450, bench.now));
    bench.seconds(5);
    assert!(!bench.probe.handle_reply(1, 1450, bench.now), "twice");
    assert!(!bench.probe.handle_reply(u64::MAX, 1450, bench.now));
}

proptest! {
    /// After any sequence of link changes, the MTU converges and the probe count stays bounded.
    #[test]
    fn mtu_converges_after_arbitrary_changes(
        changes in prop::collection::vec(
            (0_u16..1600, 1_u64..6000, 0_u64..200, prop::option::of(4_u64..30), any::<bool>()),
            0..12,
        ),
        wire in UNDERLAY_MTU_MIN..=MAX,
    ) {
        let mut bench = Bench::active();
        for (wire, ms, rtt_ms, lose_one_in, is_active) in changes {
            bench.wire = if wire < UNDERLAY_MTU_MIN { 0 } else { wire };
            bench.rtt = Duration::from_millis(rtt_ms);
            bench.lose_one_in = lose_one_in;
            bench.probe.set_active(is_active, bench.now);
            bench.run(Duration::from_millis(ms));
        }
        bench.wire = wire;
        bench.rtt = Duration::from_millis(1);
        bench.lose_one_in = None;
        bench.probe.set_active(true, bench.now);
        let before = bench.sent;
        bench.seconds(700);
        prop_assert_eq!(bench.probe.report().state, PathState::Up);
        prop_assert_eq!(bench.probe.mtu(), wire);
        prop_assert!(bench.sent - before < 700 * 4 + 2000, "{}", bench.sent - before);
    }
}
