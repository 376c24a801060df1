//! The record of a link, and how two clusters agree on one.
//!
//! ```text
//!  east: invite ── Invitation: its Offer and a secret, carried by the operator ──► west: accept
//!  east: enrol ◄── west's Offer, encrypted with the secret, to east's gateways ─── west
//! ```
//!
//! East pins the first offer, so the invitation is worthless afterwards. No private key leaves its cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use ipnetwork::IpNetwork;
use objects::cluster::names;
use overlay::wireguard::{Key, Links};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde::{Deserialize, Serialize};

use crate::gateway_names::{self, GatewayName, GatewayNames};
use crate::ranges::{self, Mapping, Ranges};

/// Maximum number of links per cluster, including open invitations.
pub const LINKS_MAX: usize = 16;
/// Maximum number of gateways on each side of a link.
pub const GATEWAYS_MAX: usize = 4;
/// How long an invitation is valid.
pub const INVITATION_LIFE_S: u64 = 24 * 3600;

/// How long the ranges of a removed link stay unreachable.
const QUARANTINE_S: u64 = 24 * 3600;

const INVITATION_PREFIX: &str = "weft-link-1.";

/// The number by which both clusters know a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LinkId(pub(crate) u32);

impl LinkId {
    pub(crate) const BITS: u32 = 22;
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06x}", self.0)
    }
}

/// A private key or a shared secret. Its `Debug` output omits it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(pub(crate) Key);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| format!("cannot generate a key: {error}"))?;
    Ok(bytes)
}

/// The endpoint of each of a cluster's gateways, in their order. One behind NAT has none.
pub type Endpoints = Vec<Option<SocketAddr>>;

/// Removes the endpoints that another cluster cannot have.
pub(crate) fn usable(endpoints: &[Option<SocketAddr>]) -> Endpoints {
    let is_usable =
        |endpoint: &SocketAddr| names::reachable_address(&endpoint.ip().to_string()).is_ok();
    endpoints.iter().take(GATEWAYS_MAX).map(|endpoint| endpoint.filter(is_usable)).collect()
}

/// A node that carries a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gateway {
    /// Its name.
    pub node: String,
    /// Where the other cluster reaches it, if not at its own address.
    pub endpoint: Option<SocketAddr>,
}

/// This cluster's part of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    /// The cluster's name.
    pub name: String,
    /// Its pod ranges.
    pub ranges: Vec<IpNetwork>,
    /// Its gateways.
    pub gateways: Vec<Gateway>,
    /// The ranges from which the other cluster gets aliases, if the operator has chosen any.
    pub alias_pools: Vec<IpNetwork>,
}

/// What a cluster sends the other about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub(crate) name: String,
    pub(crate) public_key: Key,
    pub(crate) ranges: Vec<IpNetwork>,
    pub(crate) endpoints: Endpoints,
}

/// The other cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its name.
    pub name: String,
    pub(crate) public_key: Key,
    /// Its pod ranges.
    pub ranges: Vec<Mapping>,
    /// Its gateways, as it has last announced them.
    pub endpoints: Endpoints,
    /// Their DNS names, which take precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: GatewayNames,
}

/// How far the two clusters have agreed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Enrolment {
    /// This cluster has invited. It keeps the secret to send a refusal if the invitation is used again.
    Invited {
        secret: Secret,
        expires_unix_s: u64,
    },
    /// This cluster has accepted, and sends its offer until the other answers.
    Accepted {
        secret: Secret,
    },
    Complete,
}

/// A link, or an open invitation. Every node has the same records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its number.
    pub id: LinkId,
    /// This cluster.
    pub own: Side,
    /// The other cluster, once it has accepted.
    pub peer: Option<Peer>,
    /// The DNS names of this cluster's gateways, by node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own_names: BTreeMap<String, GatewayName>,
    /// Whether Weft has chosen those gateways. Release 0.1.2 does not record it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_automatic_gateways: bool,
    pub(crate) private_key: Secret,
    pub(crate) enrolment: Enrolment,
}

/// What the other cluster must not take.
#[derive(Debug, Clone, Default)]
pub struct Taken {
    /// The names of the other linked clusters.
    pub names: Vec<String>,
    /// The prefixes that are in use here.
    pub prefixes: Vec<IpNetwork>,
}

/// What an operator carries from one cluster to the other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    id: LinkId,
    offer: Offer,
    secret: Secret,
    expires_unix_s: u64,
    #[serde(deserialize_with = "gateway_names::trailing", skip_serializing_if = "Vec::is_empty")]
    names: GatewayNames,
}

/// What remains of a link after its removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// This cluster's name, which policies may use.
    pub own_name: String,
    /// The other cluster's. Release 0.1.2 does not record it.
    #[serde(default)]
    peer_name: String,
    pub(crate) removed_unix_s: u64,
    ranges: Vec<IpNetwork>,
}

impl Removed {
    /// Records the removal of `link`.
    pub fn of(link: &Link, now_unix_s: u64) -> Self {
        Self {
            own_name: link.own.name.clone(),
            peer_name: link.title(),
            removed_unix_s: now_unix_s,
            ranges: link.local_ranges().collect(),
        }
    }

    /// The ranges whose open connections must not leave as external traffic, which is not encrypted.
    pub fn ranges(&self, now_unix_s: u64) -> &[IpNetwork] {
        if now_unix_s < self.removed_unix_s.saturating_add(QUARANTINE_S) {
            &self.ranges
        } else {
            &[]
        }
    }

    /// Those that a new link to the cluster `name` must not take. It would get those connections.
    pub fn ranges_closed_to(&self, name: &str, now_unix_s: u64) -> &[IpNetwork] {
        if self.peer_name == name { &[] } else { self.ranges(now_unix_s) }
    }
}

impl Offer {
    /// The name of its cluster.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl Link {
    /// Creates an open invitation. `endpoints` are those of the gateways.
    ///
    /// # Errors
    /// Fails if `own` is invalid.
    pub fn invite(
        own: Side,
        endpoints: Endpoints,
        now_unix_s: u64,
    ) -> Result<(Self, Invitation), String> {
        let id = LinkId(u32::from_be_bytes(random()?) % (1 << LinkId::BITS));
        let (secret, expires_unix_s) = (Secret(random()?), now_unix_s + INVITATION_LIFE_S);
        let link = Self::new(id, own, Enrolment::Invited { secret, expires_unix_s })?;
        let invitation = Invitation {
            id,
            offer: link.offer(endpoints),
            secret,
            expires_unix_s,
            names: Vec::new(),
        };
        Ok((link, invitation))
    }

    /// Creates the other end of an invitation's link.
    ///
    /// # Errors
    /// Fails if the invitation has expired, or a name or a range does not suit this cluster.
    pub fn accept(
        own: Side,
        invitation: &Invitation,
        taken: &Taken,
        now_unix_s: u64,
    ) -> Result<Self, String> {
        if now_unix_s >= invitation.expires_unix_s {
            return Err("the invitation has expired: create another".to_owned());
        }
        let link =
            Self::new(invitation.id, own, Enrolment::Accepted { secret: invitation.secret })?;
        let mut link = link.with_peer(&invitation.offer, taken)?;
        link.peer.iter_mut().for_each(|peer| peer.names.clone_from(&invitation.names));
        Ok(link)
    }

    /// Pins the cluster that has accepted this invitation.
    ///
    /// # Errors
    /// Returns the reason to give that cluster.
    pub fn enrol(&self, offer: &Offer, taken: &Taken, now_unix_s: u64) -> Result<Self, String> {
        match &self.peer {
            Some(peer) if peer.public_key == offer.public_key => Ok(self.clone()),
            Some(_) => Err("the invitation has been used: create another".to_owned()),
            None if self.has_expired(now_unix_s) => {
                Err("the invitation has expired: create another".to_owned())
            }
            None => self.clone().with_peer(offer, taken),
        }
    }

    fn new(id: LinkId, own: Side, enrolment: Enrolment) -> Result<Self, String> {
        check_name(&own.name)?;
        ranges::check(&own.ranges).and_then(|()| ranges::check(&own.alias_pools))?;
        Ok(Self {
            id,
            own,
            peer: None,
            own_names: BTreeMap::new(),
            has_automatic_gateways: false,
            private_key: Secret(random()?),
            enrolment,
        })
    }

    fn with_peer(self, offer: &Offer, taken: &Taken) -> Result<Self, String> {
        let (Offer { name, public_key, .. }, own) = (offer, &self.own.name);
        check_name(name)?;
        if name == own {
            return Err(format!("both clusters are named {name}: pass another --name"));
        } else if taken.names.contains(name) {
            return Err(format!(
                "{own} already has a link to {name}: run `weft link remove {name}` there"
            ));
        }
        let endpoints = usable(&offer.endpoints);
        let gateways = endpoints.iter().flatten().map(|endpoint| endpoint.ip().into());
        let taken = taken.prefixes.iter().chain(&self.own.ranges).copied().chain(gateways);
        let ranges = ranges::map(&offer.ranges, &self.own.alias_pools, &Vec::from_iter(taken))?;
        let peer = Peer {
            name: name.clone(),
            public_key: *public_key,
            ranges,
            endpoints,
            names: Vec::new(),
        };
        Ok(Self { peer: Some(peer), ..self })
    }

    pub(crate) fn offer(&self, endpoints: Endpoints) -> Offer {
        let Side { name, ranges, .. } = self.own.clone();
        let public_key = Links::new(self.private_key.0, true).public_key();
        Offer { name, public_key, ranges, endpoints }
    }

    /// The names of this cluster's gateways, as the other cluster gets them.
    pub(crate) fn announced_names(&self) -> GatewayNames {
        if self.own_names.is_empty() {
            return Vec::new();
        }
        self.own.gateways.iter().map(|gateway| self.own_names.get(&gateway.node).cloned()).collect()
    }

    /// Whether it is an invitation that can no longer be accepted.
    pub fn has_expired(&self, now_unix_s: u64) -> bool {
        let Enrolment::Invited { expires_unix_s, .. } = self.enrolment else { return false };
        self.peer.is_none() && now_unix_s >= expires_unix_s
    }

    /// Whether this cluster has accepted, and has never heard from the other.
    pub fn is_unconfirmed(&self) -> bool {
        matches!(self.enrolment, Enrolment::Accepted { .. })
    }

    /// Records that the other cluster has answered, and has named these gateways.
    pub fn confirm(&mut self, endpoints: &Endpoints) {
        if self.is_unconfirmed() {
            self.enrolment = Enrolment::Complete;
        }
        self.peer.iter_mut().for_each(|peer| peer.endpoints.clone_from(endpoints));
    }

    /// The addresses that may cross it.
    pub fn ranges(&self) -> Ranges {
        let theirs = self.peer.iter().flat_map(|peer| &peer.ranges).copied().collect();
        Ranges { own: self.own.ranges.clone(), theirs }
    }

    /// The prefixes at which this cluster reaches the other.
    pub fn local_ranges(&self) -> impl Iterator<Item = IpNetwork> {
        self.peer.iter().flat_map(|peer| &peer.ranges).map(|mapping| mapping.local)
    }

    /// The other cluster's name, or the number of an open invitation.
    pub fn title(&self) -> String {
        self.peer.as_ref().map_or_else(|| self.id.to_string(), |peer| peer.name.clone())
    }
}

fn check_name(name: &str) -> Result<(), String> {
    names::dns1123_label(name).map_err(|why| format!("invalid cluster name {name:.70?}: {why}"))
}

impl Invitation {
    /// The number of its link.
    pub fn id(&self) -> LinkId {
        self.id
    }

    /// Adds the names of the gateways of its `link`.
    #[must_use]
    pub fn with_names_of(self, link: &Link) -> Self {
        Self { names: link.announced_names(), ..self }
    }

    /// The name of the inviting cluster.
    pub fn name(&self) -> &str {
        &self.offer.name
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = postcard::to_allocvec(self).map_err(|_unreachable| fmt::Error)?;
        bytes.extend(crate::digest(&bytes).to_be_bytes());
        write!(f, "{INVITATION_PREFIX}{}", BASE64.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = String;

    /// Ignores white space, which a terminal or a mail program may have added.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = String::from_iter(text.trim_start_matches('\u{feff}').split_whitespace());
        let encoded = text.strip_prefix(INVITATION_PREFIX).ok_or_else(|| {
            format!(
                "expected the output of `weft link invite`, which begins with {INVITATION_PREFIX}"
            )
        })?;
        let decode = || {
            let bytes = BASE64.decode(encoded).ok()?;
            let (body, check) = bytes.split_last_chunk()?;
            let invitation = postcard::from_bytes::<Self>(body).ok()?;
            let is_valid = crate::digest(body).to_be_bytes() == *check;
            (is_valid && invitation.id.0 >> LinkId::BITS == 0).then_some(invitation)
        };
        decode().ok_or_else(|| "the invitation is incomplete or damaged: copy it again".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{linked, side};

    #[test]
    fn an_invitation_survives_line_breaks_and_no_other_change() {
        let (_, invitation) = Link::invite(side("east"), vec![None], 0).unwrap();
        let text = invitation.to_string();
        let wrapped = format!("\u{feff} {}\r\n  {}\n", &text[..50], &text[50..]);
        assert_eq!(wrapped.parse(), Ok(invitation));
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            [&text[..at], other, &text[at + 1..]].concat().parse::<Invitation>().unwrap_err();
            text[..at].parse::<Invitation>().unwrap_err();
        }
    }

    #[test]
    fn an_invitation_carries_the_valid_names_of_its_gateways() {
        let gateways = ["n1", "n2", "n3"].map(|node| Gateway { node: node.into(), endpoint: None });
        let own = Side { gateways: gateways.into(), ..side("east") };
        let (mut east, invitation) = Link::invite(own, Vec::new(), 0).unwrap();
        let name = |host: &str| GatewayName { host: host.into(), port: 4787 };
        east.own_names = [("n2".into(), name("east.test")), ("n3".into(), name("a b"))].into();

        let invitation = invitation.with_names_of(&east).to_string().parse().unwrap();
        let west = Link::accept(side("west"), &invitation, &Taken::default(), 0).unwrap();
        assert_eq!(west.peer.unwrap().names, [None, Some(name("east.test")), None]);
    }

    #[test]
    fn an_invitation_is_valid_once_and_for_a_day() {
        let (east, invitation) = Link::invite(side("east"), Vec::new(), 0).unwrap();
        let none = Taken::default();
        let accept = |name, now| Link::accept(side(name), &invitation, &none, now);
        assert!(accept("west", 86_400).unwrap_err().contains("expired"));
        let [west, thief] = ["west"; 2].map(|name| accept(name, 86_399).unwrap().offer(Vec::new()));
        assert!(east.enrol(&west, &none, 86_400).unwrap_err().contains("expired"));
        let east = east.enrol(&west, &none, 1).unwrap();
        assert_eq!(east.enrol(&west, &none, 90_000).as_ref(), Ok(&east));
        assert!(east.enrol(&thief, &none, 2).unwrap_err().contains("has been used"));
        assert!(!east.has_expired(90_000));
    }

    #[test]
    fn a_cluster_cannot_take_the_name_of_another() {
        let (east, invitation) = Link::invite(side("east"), Vec::new(), 0).unwrap();
        let taken = Taken { names: vec!["north".into()], prefixes: Vec::new() };
        for (name, why) in [("east", "both"), ("north", "already has"), ("a:b", "invalid")] {
            let offer = Offer { name: name.into(), ..invitation.offer.clone() };
            assert!(east.enrol(&offer, &taken, 0).unwrap_err().contains(why));
        }
    }

    #[test]
    fn only_the_same_cluster_may_take_a_removed_range_within_a_day() {
        let [east, _] = linked();
        let removed = Removed::of(&east, 0);
        assert_eq!(removed.ranges_closed_to("north", 86_399), Vec::from_iter(east.local_ranges()));
        assert!(removed.ranges_closed_to("north", 86_400).is_empty());
        assert!(removed.ranges_closed_to("west", 0).is_empty());
    }

    #[test]
    fn debug_output_has_no_secret() {
        let [east, _] = linked();
        assert!(!format!("{east:?}").contains(&format!("{:?}", east.private_key.0)));
    }
}
