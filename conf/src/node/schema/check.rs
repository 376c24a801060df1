//! What is wrong with the value of a field, in words.

use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::cluster::names::reachable_address;

pub(super) fn parses<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<(), String> {
    text.parse::<T>().map(|_| ()).map_err(|why| why.to_string())
}

/// Longest path that leaves room for a socket's name in `sockaddr_un` (108 bytes, unix(7)).
const PATH_LEN_MAX: usize = 90;

pub(super) fn check_path(text: &str) -> Result<(), String> {
    if !text.starts_with('/') {
        return Err("it does not start with /".into());
    }
    if text.len() > PATH_LEN_MAX || text.contains('\0') {
        return Err(format!("it has more than {PATH_LEN_MAX} bytes, or a zero byte"));
    }
    if text.split('/').any(|part| part == "..") {
        return Err("it goes upwards with ..".into());
    }
    Ok(())
}

pub(super) fn check_reserved(text: &str) -> Result<(), String> {
    let prefix = parse_prefix(text)?;
    if prefix.prefix() < 8 { Err("its prefix has 8 bits or more".into()) } else { Ok(()) }
}

/// A range of Services' addresses.
pub(super) fn check_service_range(text: &str) -> Result<(), String> {
    check_range(text)?;
    let range = parse_prefix(text)?;
    let len = if range.is_ipv4() { 32 } else { 128 } - range.prefix();
    if len < 4 {
        return Err(format!("{range} is too small: it has less than 16 addresses"));
    }
    Ok(())
}

/// A range of which every address can be given away.
pub(super) fn check_pool(text: &str) -> Result<(), String> {
    let range = parse_prefix(text)?;
    reachable_address(&range.ip().to_string()).map(|_| ())
}

pub(super) fn check_range(text: &str) -> Result<(), String> {
    let range = parse_prefix(text)?;
    let bounds = if range.is_ipv4() { 8..=30 } else { 8..=126 };
    if !bounds.contains(&range.prefix()) {
        return Err(format!("its prefix has {} to {} bits", bounds.start(), bounds.end()));
    }
    let special = match range.ip() {
        IpAddr::V4(ip) => {
            ip.is_loopback() || ip.is_multicast() || ip.is_link_local() || ip.octets()[0] == 0
        }
        IpAddr::V6(ip) => {
            ip.is_loopback()
                || ip.is_multicast()
                || ip.is_unicast_link_local()
                || ip.is_unspecified()
        }
    };
    if special || range.ip().is_ipv4() && range.ip() >= IpAddr::from([240, 0, 0, 0]) {
        return Err("such addresses cannot be routed".into());
    }
    Ok(())
}

fn parse_prefix(text: &str) -> Result<IpNetwork, String> {
    let range: IpNetwork = match (text.contains('/'), text.parse()) {
        (true, Ok(range)) => range,
        (true, Err(error)) => return Err(format!("it is not a range: {error}")),
        (false, _) => return Err("a range ends with / and the length of its prefix".into()),
    };
    if range.ip() != range.network() {
        let network = range.network();
        return Err(format!("its first address is {network}/{}", range.prefix()));
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_can_be_routed() {
        for text in ["10.244.0.0/16", "fd00:10:244::/56", "100.64.0.0/10", "2001:db8::/32"] {
            assert_eq!(check_range(text), Ok(()), "{text}");
        }
        for text in [
            "",
            "10.244.0.0",
            "10.244.1.0/16",
            "10.244.0.0/33",
            "10.0.0.0/7",
            "127.0.0.0/8",
            "224.0.0.0/8",
            "169.254.0.0/16",
            "0.0.0.0/8",
            "240.0.0.0/8",
            "fe80::/64",
            "ff00::/8",
            "::/16",
            "10.0.0.0/31",
        ] {
            assert!(check_range(text).is_err(), "{text}");
        }
        assert_eq!(check_range("10.244.1.0/16"), Err("its first address is 10.244.0.0/16".into()));
    }

    #[test]
    fn paths_are_absolute_and_short_enough_for_a_socket() {
        assert_eq!(check_path("/run/weft"), Ok(()));
        for text in ["", "run/weft", "/run/../etc", &format!("/{}", "a".repeat(90))] {
            assert!(check_path(text).is_err(), "{text}");
        }
    }
}
