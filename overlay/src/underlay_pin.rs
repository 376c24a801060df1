//! The interface to which `address = "auto"` is pinned, and its state file `underlay.json`.
//!
//! While a VPN is down, the route to the seeds falls back to the default route. Following it would
//! move pod traffic out of the VPN, so the automatic choice stays on the pinned interface. A pin may
//! name a range in which the addresses of other interfaces are as good.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ipnetwork::IpNetwork;
use serde::Deserialize;

use crate::alias::is_private;
use crate::error::Error;
use crate::interfaces::InterfaceAddress;
use crate::state_file;
use crate::underlay::{Underlay, UnderlaySelector, select};

/// Name of the file in the state directory.
pub const FILE: &str = "underlay.json";

/// Version of the file format. Readers ignore unknown fields.
const FORMAT: u32 = 1;

/// Maximum number of bytes read from the file.
const FILE_LEN_MAX: u64 = 4096;

/// The interface and address that the underlay last used.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Pin {
    format: u32,
    interface: String,
    address: IpAddr,
    /// The addresses of other interfaces to which the underlay may move.
    roaming: Option<IpNetwork>,
}

impl Pin {
    /// Pins the interface of `underlay`.
    pub fn new(underlay: &Underlay) -> Self {
        Self {
            format: FORMAT,
            interface: underlay.interface.clone(),
            address: underlay.address,
            roaming: None,
        }
    }

    /// Lets the underlay follow the route to the seeds to any interface with an address in `range`.
    #[must_use]
    pub fn roaming_in(self, range: Option<IpNetwork>) -> Self {
        Self { roaming: range, ..self }
    }

    /// Whether the underlay may move to any address.
    pub fn roams_anywhere(&self) -> bool {
        self.roaming.is_some_and(|range| range.prefix() == 0)
    }

    /// Returns a pin that roams anywhere, unless this one is in a VPN or no other machine is a public seed.
    pub fn released(&self, seeds: &[SocketAddr]) -> Option<Self> {
        let is_public = |seed: &SocketAddr| !is_private(seed.ip()) && seed.ip() != self.address;
        let may_leave = self.roaming.is_some() && seeds.iter().any(is_public);

        let everywhere = IpNetwork::new(self.address, 0).ok();
        may_leave.then(|| self.clone().roaming_in(everywhere))
    }

    /// Returns the seeds whose route the underlay follows. For a node that roams, those are the public
    /// ones while any has a route, because a seed in its LAN says nothing about its way to the others.
    pub fn followed(
        &self,
        seeds: &[SocketAddr],
        source: impl Fn(SocketAddr) -> io::Result<IpAddr>,
    ) -> Vec<SocketAddr> {
        let mut public = seeds.to_vec();
        public.retain(|seed| {
            seed.is_ipv4() == self.address.is_ipv4()
                && !is_private(seed.ip())
                && source(*seed).is_ok()
        });

        if self.roams_anywhere() && !public.is_empty() { public } else { seeds.to_vec() }
    }

    /// The name of the pinned interface.
    pub fn interface(&self) -> &str {
        &self.interface
    }

    /// The content of the file.
    pub fn encode(&self) -> Vec<u8> {
        let Self { format, interface, address, roaming } = self;
        let mut json =
            serde_json::json!({ "format": format, "interface": interface, "address": address });
        if let Some(range) = roaming {
            json["roaming"] = range.to_string().into();
        }
        format!("{json}\n").into_bytes()
    }

    /// Parses the content of the file.
    ///
    /// # Errors
    /// Returns `InvalidData` if it is malformed or has an unknown format version.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let pin: Self =
            serde_json::from_slice(bytes).map_err(|error| invalid(error.to_string()))?;
        if pin.format != FORMAT {
            return Err(invalid(format!("unknown format {}", pin.format)));
        }
        Ok(pin)
    }

    /// Loads the file; `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed.
    pub fn load(path: &Path) -> Result<Option<Self>, Error> {
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|file| file.take(FILE_LEN_MAX).read_to_end(&mut bytes));
        match read.and_then(|_| Self::decode(&bytes)) {
            Ok(pin) => Ok(Some(pin)),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(Error::ReadState { path: path.to_owned(), cause }),
        }
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        state_file::write(path, &self.encode())
    }

    /// Selects an address of the pinned interface or in the pin's range; `None` while there is no usable one.
    /// An interface that holds the pinned address under another name counts as renamed.
    pub fn select(
        &self,
        seeds: &[SocketAddr],
        interfaces: &[InterfaceAddress],
        source: impl Fn(SocketAddr) -> io::Result<IpAddr>,
    ) -> Option<Underlay> {
        let has_family = |address: IpAddr| address.is_ipv4() == self.address.is_ipv4();
        let is_in_range = |address| self.roaming.is_some_and(|range| range.contains(address));

        // A seed's name may have addresses of both families.
        let mut seeds = self.followed(seeds, &source);
        seeds.sort_by_key(|seed| !has_family(seed.ip()));
        let among = |selector, list: &[_]| select(&selector, &seeds, list, &source).ok();

        let mut own = interfaces.to_vec();
        own.retain(|found| found.interface == self.interface || is_in_range(found.address));
        let routed = among(UnderlaySelector::Auto, &own);
        own.retain(|found| has_family(found.address));
        routed
            .or_else(|| among(UnderlaySelector::Address(self.address), interfaces))
            .or_else(|| among(UnderlaySelector::Interface(self.interface.clone()), &own))
    }
}

/// Returns the interface through which the seeds are routed, if none is routed through `interface`.
pub fn routed_elsewhere(
    interface: &str,
    seeds: &[SocketAddr],
    interfaces: &[InterfaceAddress],
    source: impl Fn(SocketAddr) -> io::Result<IpAddr>,
) -> Option<String> {
    let mut other = None;
    for seed in seeds {
        match select(&UnderlaySelector::Auto, &[*seed], interfaces, &source) {
            Ok(routed) if routed.interface == interface => return None,
            Ok(routed) => other = other.or(Some(routed.interface)),
            // A seed without a route favors no interface.
            Err(_) => {}
        }
    }
    other
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAN: (&str, &str) = ("eth0", "192.0.2.2");

    fn pin() -> Pin {
        Pin {
            format: FORMAT,
            interface: "vpn0".to_owned(),
            address: [100, 64, 0, 2].into(),
            roaming: None,
        }
    }

    /// The choice on a host with these addresses, where the seed is routed from `source`.
    fn choice(host: &[(&str, &str)], source: &str) -> Option<String> {
        choice_of(&pin(), host, source)
    }

    fn choice_of(pin: &Pin, host: &[(&str, &str)], source: &str) -> Option<String> {
        let host = host.iter().map(|(interface, address)| InterfaceAddress {
            interface: (*interface).to_owned(),
            address: address.parse().unwrap(),
            mtu: 1500,
            is_up: true,
        });
        let seeds = ["100.64.0.1:7946".parse().unwrap()];
        let found = pin.select(&seeds, &host.collect::<Vec<_>>(), |_| Ok(source.parse().unwrap()));
        found.map(|found| format!("{} {}", found.interface, found.address))
    }

    #[test]
    fn the_default_route_is_not_followed() {
        assert_eq!(choice(&[LAN], LAN.1), None);
        assert_eq!(choice(&[LAN, ("vpn0", "fd00::2")], LAN.1), None);
        assert_eq!(choice(&[LAN, ("vpn0", "100.64.0.2")], LAN.1).unwrap(), "vpn0 100.64.0.2");
    }

    #[test]
    fn renumbering_and_renaming_are_followed() {
        let both = [LAN, ("vpn0", "100.64.0.8"), ("vpn0", "100.64.0.9")];
        assert_eq!(choice(&both, "100.64.0.9").unwrap(), "vpn0 100.64.0.9");
        assert_eq!(choice(&both, LAN.1).unwrap(), "vpn0 100.64.0.8");
        assert_eq!(choice(&[LAN, ("vpn1", "100.64.0.2")], LAN.1).unwrap(), "vpn1 100.64.0.2");
    }

    #[test]
    fn another_interface_is_followed_only_within_the_range() {
        let pin = pin().roaming_in("100.64.0.0/24".parse().ok());
        let host = [LAN, ("wlan0", "100.64.0.7")];
        assert_eq!(choice_of(&pin, &host, "100.64.0.7").unwrap(), "wlan0 100.64.0.7");
        assert_eq!(choice_of(&pin, &host, LAN.1), None);
        assert_eq!(Pin::decode(&pin.encode()).unwrap(), pin);
    }

    #[test]
    fn a_roaming_node_follows_its_public_seeds_while_they_have_a_route() {
        let seeds = ["192.168.1.10:7946", "203.0.113.7:7946"].map(|seed| seed.parse().unwrap());
        let roaming = pin().roaming_in("0.0.0.0/0".parse().ok());
        let online = |_| Ok(IpAddr::from([192, 168, 8, 30]));
        let offline = |_| Err(io::ErrorKind::NetworkUnreachable.into());

        assert_eq!(roaming.followed(&seeds, online), seeds[1..]);
        assert_eq!(roaming.followed(&seeds, offline), seeds);
        assert_eq!(pin().followed(&seeds, online), seeds);
    }

    #[test]
    fn the_file_tolerates_new_fields_but_not_new_formats() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        assert_eq!(Pin::load(&path).unwrap(), None);
        pin().save(&path).unwrap();
        assert_eq!(Pin::load(&path).unwrap(), Some(pin()));
        let text = r#"{"format": 1, "interface": "vpn0", "address": "100.64.0.2", "new": 1}"#;
        assert_eq!(Pin::decode(text.as_bytes()).unwrap(), pin());
        assert!(Pin::decode(text.replacen('1', "2", 1).as_bytes()).is_err());
        assert!(Pin::decode(b"{").is_err());
    }

    #[test]
    fn only_a_public_seed_releases_a_pin_and_never_from_a_vpn() {
        let own = IpAddr::from([198, 51, 100, 9]);
        let in_vpn = Pin { address: own, ..pin() };
        let on_ethernet = in_vpn.clone().roaming_in(Some(own.into()));
        let seed = |address: [u8; 4]| [SocketAddr::from((address, 7946))];

        assert!(on_ethernet.released(&seed([198, 51, 100, 1])).unwrap().roams_anywhere());
        assert_eq!(on_ethernet.released(&seed([192, 168, 1, 1])), None);
        assert_eq!(on_ethernet.released(&seed([198, 51, 100, 9])), None);
        assert_eq!(in_vpn.released(&seed([198, 51, 100, 1])), None);
    }
}
