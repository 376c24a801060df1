//! Test that the tunnel does not allocate after warm-up.

#![allow(clippy::unwrap_used, clippy::cast_possible_truncation, reason = "test code")]

mod common;

use std::net::SocketAddr;
use std::sync::mpsc::channel;
use std::time::Instant;

use common::{Bench, Flow, Kind, NODES, frame_of};
use harness::{Counting, allocations};
use overlay::encap::Transmit;
use overlay::tunnel::source_of;
use overlay::wireguard::{Links, OVERHEAD, Scratch, Sealed};
use vswitch::frame::{Batch, Frame};
use vswitch::port::{Context, NodeIx};
use vswitch::wire;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn ten_thousand_frames_allocate_nothing() {
    let mut bench = Bench::new(64);
    let mut frames = Vec::new();
    for number in 0..30 {
        let flow = |kind, is_v4| Flow { node: number % NODES, is_v4, kind, number };
        for is_v4 in [true, false] {
            frames.push((flow(Kind::Tcp, is_v4), 20_000, Some(1398)));
            frames.push((flow(Kind::Tcp, is_v4), 100, None));
            frames.push((flow(Kind::Udp, is_v4), 9000, Some(1000)));
            frames.push((flow(Kind::Udp, is_v4), 300, None));
            frames.push((flow(Kind::Icmp, is_v4), 56, None));
            frames.push((flow(Kind::Fragment, is_v4), 800, None));
        }
    }
    let frames: Vec<_> = frames
        .into_iter()
        .map(|(flow, payload, size)| (flow.node, frame_of(flow, 1, payload, size)))
        .collect();
    // Sized like the pool, which covers the largest round.
    let mut batch = Batch::with_capacity(4096);
    let mut sent = 0;
    let mut before = 0;
    while sent < 10_000 + frames.len() {
        // The first round allocates the pool's buffers.
        if sent == frames.len() {
            before = allocations();
        }
        sent += carry(&mut bench, &frames, &mut batch);
    }
    assert_eq!(allocations() - before, 0);
    assert!(before > 0, "the allocator counts");
    let totals = bench.counters.sum();
    assert_eq!(totals.dropped_total(), 0);
    let packets: u64 = frames.iter().map(|(_, frame)| frame.packets()).sum();
    assert_eq!(totals.received, packets * (sent / frames.len()) as u64);
}

#[test]
fn encryption_allocates_nothing() {
    const STRIDE: usize = 1400;
    let nodes = [1, 2].map(|key| Links::new([key; 32], true));
    let addresses = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 4789)));
    let (mut scratch, (output, handshake)) = (Scratch::default(), channel());
    for (own, peer) in [(0, 1), (1, 0)] {
        let output = output.clone();
        nodes[own]
            .set_output(move |_, message| output.send((own, peer, message.to_vec())).unwrap());
        let peers = [(addresses[peer], Some(nodes[peer].public_key()))];
        nodes[own].set_peers(peers.into_iter(), Instant::now());
    }
    for (from, to, mut message) in handshake.try_iter() {
        nodes[to].open(addresses[from], (message.len(), &mut message), &mut scratch, |_| {});
    }

    let (run, mut wire, mut opened) = (vec![8; 10 * STRIDE], Vec::new(), 0);
    let mut carry = || {
        let Sealed::Encrypted(sealed) =
            nodes[0].seal(addresses[1].ip(), (STRIDE, &run), &mut scratch)
        else {
            panic!("not encrypted")
        };
        sealed.clone_into(&mut wire);
        let stride = STRIDE + usize::from(OVERHEAD);
        nodes[1].open(addresses[0], (stride, &mut wire), &mut scratch, |_| opened += 1);
    };
    carry();
    let before = allocations();
    (1..100).for_each(|_| carry());
    assert_eq!((allocations() - before, opened), (0, 1000));
}

/// Encapsulates and decapsulates all frames, and returns how many were sent.
fn carry(bench: &mut Bench, frames: &[(u16, Frame)], batch: &mut Batch) -> usize {
    let Bench { tables, pool, counters, encapsulator, decapsulator, .. } = bench;
    let counters = counters.worker(0);
    let mut context = Context { tables, pool, counters: &counters };
    let mut deliver = |transmit: Transmit<'_>| {
        let from = SocketAddr::new(transmit.to.ip(), 50_000);
        let Transmit { segment_len, bytes, .. } = transmit;
        decapsulator.push(from, segment_len, bytes, &mut context, batch);
    };
    for (node, frame) in frames {
        let headers = wire::parse(frame.data()).unwrap();
        let socket_ix = source_of(&headers, 4);
        let peer = tables.peer(NodeIx(*node)).unwrap();
        encapsulator.push(peer, socket_ix, frame, &headers, &mut deliver).unwrap();
    }
    encapsulator.flush(&mut deliver);
    decapsulator.finish(&context, batch);
    for frame in batch.drain(..) {
        context.pool.put(frame);
    }
    frames.len()
}
