//! The BGP messages that a speaker sends.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, anyhow};
use conf::{BgpConfig, Community};
use ipnet::{Ipv4Net, Ipv6Net};
use ipnetwork::IpNetwork;
use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::capabilities::{
    BgpCapability, ExtendedNextHopEncoding, ExtendedNextHopEncodingCapability,
    FourOctetAsCapability, GracefulRestartAddressFamily, GracefulRestartCapability,
    MultiProtocolExtensionsCapability,
};
use netgauze_bgp_pkt::community::{self, LargeCommunity};
use netgauze_bgp_pkt::nlri::{Ipv4Unicast, Ipv4UnicastAddress, Ipv6Unicast, Ipv6UnicastAddress};
use netgauze_bgp_pkt::open::{BgpOpenMessage, BgpOpenMessageParameter};
use netgauze_bgp_pkt::path_attribute::{
    As4PathSegment, AsPath, AsPathSegmentType, Communities, LargeCommunities, LocalPreference,
    MpReach, MpUnreach, MultiExitDiscriminator, NextHop, Origin, PathAttribute,
    PathAttributeValue as Value,
};
use netgauze_bgp_pkt::update::BgpUpdateMessage;
use netgauze_iana::address_family::{AddressFamily, AddressType};

/// Prefixes per UPDATE. With all attributes, that many IPv6 addresses fit the limit of 4096 bytes.
pub(super) const PREFIXES_MAX: usize = 200;

/// Stands for a 4-byte AS number in the 2-byte field (RFC 6793).
const AS_TRANS: u16 = 23_456;

/// Stands for the IPv4 next hop on a link without IPv4. Routes then get the IPv6 one (RFC 8950).
pub(super) const VIA_IPV6: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
pub(super) const IPV4_VIA_IPV6: ExtendedNextHopEncoding =
    ExtendedNextHopEncoding::new(AddressType::Ipv4Unicast, AddressFamily::IPv6);

/// The local side of a session.
#[derive(Debug, Clone)]
pub struct Local {
    /// The node's settings.
    pub config: BgpConfig,
    /// The BGP identifier.
    pub id: Ipv4Addr,
    /// The next hop of each address family that the node can announce.
    pub next_hops: Vec<IpAddr>,
    /// Whether this is the first session of the process.
    pub has_restarted: bool,
}

pub(super) fn family(address: IpAddr) -> AddressType {
    if address.is_ipv4() { AddressType::Ipv4Unicast } else { AddressType::Ipv6Unicast }
}

impl Local {
    pub(super) fn asn(&self) -> u32 {
        self.config.asn.unwrap_or_default()
    }

    pub(super) fn open(&self) -> BgpMessage {
        let families = || self.next_hops.iter().copied().map(family);
        let protocols = families().map(MultiProtocolExtensionsCapability::new);
        let mut capabilities =
            Vec::from_iter(protocols.map(BgpCapability::MultiProtocolExtensions));
        capabilities.push(BgpCapability::FourOctetAs(FourOctetAsCapability::new(self.asn())));
        capabilities.push(BgpCapability::RouteRefresh);
        if self.next_hops.contains(&VIA_IPV6) {
            let extended = ExtendedNextHopEncodingCapability::new([IPV4_VIA_IPV6]);
            capabilities.push(BgpCapability::ExtendedNextHopEncoding(extended));
        }
        if let time @ 1.. = self.config.restart_time_s {
            let kept = Vec::from_iter(
                families().map(|family| GracefulRestartAddressFamily::new(true, family)),
            );
            let restart = GracefulRestartCapability::new(self.has_restarted, false, time, kept);
            capabilities.push(BgpCapability::GracefulRestartCapability(restart));
        }
        let parameters = [BgpOpenMessageParameter::Capabilities(capabilities.into())];
        let asn = self.asn().try_into().unwrap_or(AS_TRANS);
        BgpMessage::Open(BgpOpenMessage::new(asn, self.config.hold_time_s, self.id, parameters))
    }

    /// Announces `prefixes`, which must be of one family. IPv6 needs an IPv6 `next_hop`.
    pub(super) fn announce(
        &self,
        is_internal: bool,
        next_hop: IpAddr,
        metric: Option<u32>,
        prefixes: &[IpNetwork],
    ) -> Result<BgpMessage> {
        let own = (!is_internal)
            .then(|| As4PathSegment::new(AsPathSegmentType::AsSequence, [self.asn()]));
        let path = AsPath::As4PathSegments(own.into_iter().collect());
        let mut values = vec![Value::Origin(Origin::IGP), Value::AsPath(path)];
        let (mut v4, v6) = split(prefixes)?;
        // FRR finds the interface of a link-local next hop only if it is in both fields.
        let link_local = |hop| Some(hop).filter(Ipv6Addr::is_unicast_link_local);
        values.push(match next_hop {
            IpAddr::V4(hop) => Value::NextHop(NextHop::new(hop)),
            IpAddr::V6(hop) if v6.is_empty() => Value::MpReach(MpReach::Ipv4Unicast {
                next_hop,
                next_hop_local: link_local(hop),
                nlri: std::mem::take(&mut v4).into(),
            }),
            IpAddr::V6(next_hop_global) => Value::MpReach(MpReach::Ipv6Unicast {
                next_hop_global,
                next_hop_local: link_local(next_hop_global),
                nlri: v6.into(),
            }),
        });
        values.extend(metric.map(MultiExitDiscriminator::new).map(Value::MultiExitDiscriminator));
        values.extend(is_internal.then(|| Value::LocalPreference(LocalPreference::new(100))));
        let (mut standard, mut large) = (Vec::new(), Vec::new());
        for community in &self.config.communities {
            match *community {
                Community::Standard(a, b) => {
                    standard.push(community::Community::new(u32::from(a) << 16 | u32::from(b)));
                }
                Community::Large(a, b, c) => large.push(LargeCommunity::new(a, b, c)),
            }
        }
        values
            .extend((!standard.is_empty()).then(|| Value::Communities(Communities::new(standard))));
        values.extend(
            (!large.is_empty()).then(|| Value::LargeCommunities(LargeCommunities::new(large))),
        );
        let attributes = values.into_iter().map(attribute).collect::<Result<Vec<_>>>()?;
        Ok(BgpMessage::Update(BgpUpdateMessage::new([], attributes, v4)))
    }
}

/// Withdraws `prefixes`, which must be in the family of `next_hop`. Without any, this is the
/// family's End-of-RIB marker (RFC 4724 §2).
pub(super) fn withdraw(next_hop: IpAddr, prefixes: &[IpNetwork]) -> Result<BgpMessage> {
    let (v4, v6) = split(prefixes)?;
    let unreachable =
        next_hop.is_ipv6().then(|| Value::MpUnreach(MpUnreach::Ipv6Unicast { nlri: v6.into() }));
    let attributes = Vec::from_iter(unreachable.map(attribute).transpose()?);
    Ok(BgpMessage::Update(BgpUpdateMessage::new(v4, attributes, [])))
}

fn attribute(value: Value) -> Result<PathAttribute> {
    let is_routes = matches!(value, Value::MpReach(_) | Value::MpUnreach(_));
    let is_transitive = !is_routes && !matches!(value, Value::MultiExitDiscriminator(_));
    let is_optional =
        !is_transitive || matches!(value, Value::Communities(_) | Value::LargeCommunities(_));
    PathAttribute::from(is_optional, is_transitive, false, is_routes, value)
        .map_err(|(_, why)| anyhow!("invalid path attribute: {why:?}"))
}

fn split(prefixes: &[IpNetwork]) -> Result<(Vec<Ipv4UnicastAddress>, Vec<Ipv6UnicastAddress>)> {
    let (mut v4, mut v6) = (Vec::new(), Vec::new());
    for prefix in prefixes {
        let invalid = || anyhow!("{prefix} is not a unicast prefix");
        match prefix.network() {
            IpAddr::V4(ip) => {
                let net = Ipv4Unicast::from_net(Ipv4Net::new(ip, prefix.prefix())?);
                v4.push(Ipv4UnicastAddress::new(None, net.map_err(|_| invalid())?));
            }
            IpAddr::V6(ip) => {
                let net = Ipv6Unicast::from_net(Ipv6Net::new(ip, prefix.prefix())?);
                v6.push(Ipv6UnicastAddress::new(None, net.map_err(|_| invalid())?));
            }
        }
    }
    Ok((v4, v6))
}
