//! The fuzzer's way past the cipher and the cookies.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{Local, Memory, Mesh, Path, Probe, Step};
use crate::seal::{ClusterKey, KeyRing, Secrets};
use crate::sites::Sites;
use crate::udp::Sent;

/// Gives a relay `input` as datagrams, and as the probes of a member that answers its challenges.
///
/// # Panics
/// If the relay sends more to a stranger than it has received from it.
pub fn fuzz(input: &[u8]) {
    let [own, member, stranger] = [1, 2, 3].map(|last| SocketAddr::from(([192, 0, 2, last], 4789)));
    let local = Local { network: String::new(), gossip: own, socket: own, may_relay: true };
    let keys =
        (&KeyRing::new(ClusterKey::from_bytes([1; 32])), &Secrets::from_bytes([2; 16], [3; 32]));
    let mut now = Instant::now();
    let (mut mesh, sites) =
        (Mesh::new(local, Memory::default(), keys, 0, now), Sites::new(1 << 20));
    let first =
        Probe { from: member.ip(), ..mesh.probe(Step::Confirm, own.ip(), Path::Direct(own)) };
    let mut rest = input;
    let further = std::iter::from_fn(|| {
        let probe;
        (probe, rest) = postcard::take_from_bytes::<Probe>(rest).ok()?;
        Some(probe)
    });
    for probe in std::iter::once(first).chain(further) {
        let echo = Some(mesh.challenge(probe.from, Path::Direct(member), now));
        let datagram = mesh.keys.seal(&Probe { echo, ..probe }, None, [0; _]);
        let _rejected = mesh.receive(member, &datagram, now);
        let _rejected = mesh.receive_on_gossip_port(member, &datagram, now);
        now += Duration::from_secs(1);
        mesh.handle_timeout(now);
    }
    mesh.outbox.clear();
    sites.set_routes(mesh.routes.clone());
    let Some((stride, datagrams)) = input.split_first() else { return };
    for from in [member, stranger] {
        sites.receive(
            from,
            ((*stride).into(), &mut datagrams.to_vec()),
            |_, _| {},
            |to, _| {
                assert_eq!((from, to), (member, member));
                Sent::default()
            },
        );
    }
    sites.drain(|from, datagram| _ = mesh.receive(from, datagram, now));
    let answers = mesh.outbox.iter().filter(|(to, _)| *to == stranger);
    assert!(answers.map(|(_, datagram)| datagram.len()).sum::<usize>() <= datagrams.len());
}
