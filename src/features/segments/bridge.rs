//! The learning bridge of one segment. It performs no I/O.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use vswitch::mac::Mac;

/// How long an idle address stays learned (IEEE 802.1Q).
const AGEING: Duration = Duration::from_secs(300);
/// Maximum number of addresses per segment, and per member or node.
const MACS_MAX: usize = 8192;
const MACS_PER_PLACE_MAX: usize = 1024;
/// Flooded frames per second from a member, and from a node with all of its members.
const FLOOD_PER_MEMBER: u32 = 2000;
const FLOOD_PER_NODE: u32 = 10_000;

/// Where a frame enters or leaves the bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Place {
    /// A local device, by its interface index.
    Member(u32),
    Node(IpAddr),
}

/// Where a frame goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    One(Place),
    /// All other local members and, if the flag is set, all nodes.
    Flood(bool),
}

/// Why a frame was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Drop {
    Malformed,
    /// The destination is on the side that the frame came from.
    Filtered,
    Storm,
    /// The sender has no member in the segment.
    NotMember,
    /// A member's device or the underlay did not accept it.
    SendFailed,
}

impl Drop {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Filtered => "filtered",
            Self::Storm => "storm",
            Self::NotMember => "not_member",
            Self::SendFailed => "send_failed",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Bridge {
    /// By VLAN and address, with the time of the last frame.
    macs: HashMap<(u16, Mac), (Place, Instant)>,
    usage: HashMap<Place, Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    macs: usize,
    /// When the frames flooded so far are paid for.
    flood_until: Option<Instant>,
}

impl Bridge {
    pub(super) fn forward(
        &mut self,
        from: Place,
        frame: &[u8],
        now: Instant,
    ) -> Result<Target, Drop> {
        let (header, rest) = frame.split_first_chunk::<14>().ok_or(Drop::Malformed)?;
        let mac = |at: usize| Mac::from_slice(&header[at..]).ok_or(Drop::Malformed);
        let (destination, source) = (mac(0)?, mac(6)?);
        let vlan = match (&header[12..], rest) {
            ([0x81, 0x00] | [0x88, 0xa8], [high, low, ..]) => {
                u16::from_be_bytes([*high, *low]) & 0xfff
            }
            _ => 0,
        };
        if source.is_multicast() {
            return Err(Drop::Malformed);
        }
        self.learn((vlan, source), from, now);
        let is_local = matches!(from, Place::Member(_));
        match self.macs.get(&(vlan, destination)).map(|(place, _)| *place) {
            Some(to) if to == from => Err(Drop::Filtered),
            Some(to) if is_local || matches!(to, Place::Member(_)) => Ok(Target::One(to)),
            // Split horizon: the sender has replicated the frame to all nodes.
            Some(_) | None if self.may_flood(from, now) => Ok(Target::Flood(is_local)),
            Some(_) | None => Err(Drop::Storm),
        }
    }

    /// At a limit, the address stays unknown and frames to it are flooded.
    fn learn(&mut self, key: (u16, Mac), from: Place, now: Instant) {
        if let Some((place, seen)) = self.macs.get_mut(&key) {
            if *place == from {
                *seen = now;
                return;
            }
            self.usage.entry(*place).or_default().macs -= 1;
            self.macs.remove(&key);
        }
        let usage = self.usage.entry(from).or_default();
        if usage.macs < MACS_PER_PLACE_MAX && self.macs.len() < MACS_MAX {
            usage.macs += 1;
            self.macs.insert(key, (from, now));
        }
    }

    /// A token bucket that holds one second of frames.
    fn may_flood(&mut self, from: Place, now: Instant) -> bool {
        const BURST: Duration = Duration::from_secs(1);
        let rate = if matches!(from, Place::Member(_)) { FLOOD_PER_MEMBER } else { FLOOD_PER_NODE };
        let until = self.usage.entry(from).or_default().flood_until.get_or_insert(now);
        let next = now.max(*until) + BURST / rate;
        let is_allowed = next <= now + BURST;
        if is_allowed {
            *until = next;
        }
        is_allowed
    }

    /// Forgets idle addresses, and the places that no longer `exist`.
    pub(super) fn expire(&mut self, now: Instant, exists: impl Fn(Place) -> bool) {
        self.usage.retain(|place, _| exists(*place));
        self.macs.retain(|_, (place, seen)| {
            let Some(usage) = self.usage.get_mut(place) else { return false };
            let stays = now < *seen + AGEING;
            usage.macs -= usize::from(!stays);
            stays
        });
    }

    pub(super) fn macs(&self) -> impl Iterator<Item = (&(u16, Mac), &(Place, Instant))> {
        self.macs.iter()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOCAL: Place = Place::Member(1);
    const NODE: Place = Place::Node(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)));
    const OTHER: Place = Place::Node(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2)));

    fn frame(to: u16, from: u16) -> Vec<u8> {
        let mac = |number: u16| [&[2, 0, 0, 0][..], &number.to_be_bytes()].concat();
        [mac(to), mac(from), vec![0x88, 0xb5]].concat()
    }

    #[test]
    fn addresses_are_learned_move_and_age() {
        let (mut bridge, now) = (Bridge::default(), Instant::now());
        assert_eq!(bridge.forward(LOCAL, &frame(2, 1), now), Ok(Target::Flood(true)));
        assert_eq!(bridge.forward(NODE, &frame(1, 2), now), Ok(Target::One(LOCAL)));
        assert_eq!(
            bridge.forward(OTHER, &frame(2, 3), now),
            Ok(Target::Flood(false)),
            "split horizon"
        );
        assert_eq!(bridge.forward(OTHER, &frame(3, 2), now), Err(Drop::Filtered));
        assert_eq!(bridge.forward(LOCAL, &frame(2, 1), now), Ok(Target::One(OTHER)));
        let tagged = [&frame(2, 1)[..12], &[0x81, 0, 0, 7, 0x88, 0xb5]].concat();
        assert_eq!(
            bridge.forward(LOCAL, &tagged, now),
            Ok(Target::Flood(true)),
            "VLANs learn separately"
        );
        bridge.expire(now, |place| place != OTHER);
        assert_eq!(bridge.macs().count(), 2);
        bridge.expire(now + AGEING, |_| true);
        assert_eq!(bridge.macs().count(), 0);
    }

    #[test]
    fn a_flooding_member_does_not_affect_the_others() {
        let (mut bridge, now) = (Bridge::default(), Instant::now());
        let passed = (1..5000).filter(|from| bridge.forward(LOCAL, &frame(0, *from), now).is_ok());
        assert_eq!(passed.count(), 2000);
        assert_eq!(bridge.macs().count(), MACS_PER_PLACE_MAX);
        assert_eq!(bridge.forward(NODE, &frame(0, 9000), now), Ok(Target::Flood(false)));
        assert_eq!(bridge.forward(LOCAL, &frame(9000, 1), now), Ok(Target::One(NODE)));
        assert!(bridge.forward(LOCAL, &frame(0, 1), now + Duration::from_millis(1)).is_ok());
    }
}
