//! Validators for individual field values.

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
        return Err("the path must start with /".into());
    }
    if text.len() > PATH_LEN_MAX || text.contains('\0') {
        return Err(format!("the path is longer than {PATH_LEN_MAX} bytes or contains a NUL byte"));
    }
    if text.split('/').any(|part| part == "..") {
        return Err("the path must not contain a .. component".into());
    }
    Ok(())
}

pub(super) fn check_prefix(text: &str) -> Result<(), String> {
    parse_prefix(text).map(drop)
}

pub(super) fn check_reserved(text: &str) -> Result<(), String> {
    let prefix = parse_prefix(text)?;
    if prefix.prefix() < 8 { Err("the prefix length must be at least 8".into()) } else { Ok(()) }
}

/// Validates a ClusterIP range.
pub(super) fn check_service_range(text: &str) -> Result<(), String> {
    check_range(text)?;
    let range = parse_prefix(text)?;
    let len = if range.is_ipv4() { 32 } else { 128 } - range.prefix();
    if len < 4 {
        return Err(format!("{range} is too small: it has fewer than 16 addresses"));
    }
    Ok(())
}

/// Validates a LoadBalancer pool, in which every address is allocatable.
pub(super) fn check_pool(text: &str) -> Result<(), String> {
    let range = parse_prefix(text)?;
    reachable_address(&range.ip().to_string()).map(|_| ())
}

pub(super) fn check_range(text: &str) -> Result<(), String> {
    let range = parse_prefix(text)?;
    let bounds = if range.is_ipv4() { 8..=30 } else { 8..=126 };
    if !bounds.contains(&range.prefix()) {
        return Err(format!("the prefix length must be {} to {}", bounds.start(), bounds.end()));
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
        return Err("the range is not routable".into());
    }
    Ok(())
}

fn parse_prefix(text: &str) -> Result<IpNetwork, String> {
    let range: IpNetwork = match (text.contains('/'), text.parse()) {
        (true, Ok(range)) => range,
        (true, Err(error)) => return Err(format!("invalid CIDR: {error}")),
        (false, _) => return Err("the prefix length is missing".into()),
    };
    if range.ip() != range.network() {
        let network = range.network();
        return Err(format!("host bits are set (the network is {network}/{})", range.prefix()));
    }
    Ok(range)
}

/// Validates a Linux interface name (`dev_valid_name` in net/core/dev.c): 1 to 15 bytes, neither
/// `.` nor `..`, without `/`, `:` or whitespace. The name is also written into nftables and
/// iptables rules, so their quoting and wildcard characters are rejected.
pub(super) fn check_interface(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > 15 || name == "." || name == ".." {
        return Err("an interface name must be 1 to 15 bytes long".into());
    }
    if name.chars().any(|c| c == '/' || c == ':' || c.is_whitespace() || c.is_control()) {
        return Err("an interface name must not contain /, : or whitespace".into());
    }
    if name.contains(['"', '\'', '\\', '*', '%']) || name.starts_with('!') || name.ends_with('+') {
        return Err("quotes, \\, *, %, a leading ! and a trailing + have a special meaning to \
                    nftables, iptables or the kernel"
            .into());
    }
    Ok(())
}

/// Validates a network name.
pub(super) fn check_network(name: &str) -> Result<(), String> {
    let good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if (1..=63).contains(&name.len()) && name.bytes().all(good) {
        return Ok(());
    }
    Err("a name must be 1 to 63 lower-case letters, digits and -".into())
}

/// Validates an IPv4 address or a DNS name (RFC 1123 §2.1).
pub(super) fn check_host(host: &str) -> Result<(), String> {
    if host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err("invalid IPv4 address".into());
    }
    let good = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(good);
    let name = host.strip_suffix('.').unwrap_or(host);
    if name.len() <= 253 && name.split('.').all(label) {
        return Ok(());
    }
    Err("expected an IP address or a hostname".into())
}

pub(super) fn port_of(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(0) | Err(_) => Err("a port is a number from 1 to 65535".into()),
        Ok(port) => Ok(port),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_routable_ranges() {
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
        assert_eq!(
            check_range("10.244.1.0/16"),
            Err("host bits are set (the network is 10.244.0.0/16)".into())
        );
    }

    #[test]
    fn paths_are_absolute_and_short_enough_for_a_socket() {
        assert_eq!(check_path("/run/weft"), Ok(()));
        for text in ["", "run/weft", "/run/../etc", &format!("/{}", "a".repeat(90))] {
            assert!(check_path(text).is_err(), "{text}");
        }
    }
}
