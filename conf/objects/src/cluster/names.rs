//! Validation of Kubernetes names and addresses.
//!
//! Each error is a phrase of the form "must be ..." that the caller puts after the value.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr};

/// Maximum length of a DNS label (RFC 1035 §2.3.4).
const LABEL_MAX: usize = 63;

/// Maximum length of a DNS name, excluding the trailing dot (RFC 1035 §2.3.4).
const SUBDOMAIN_MAX: usize = 253;

/// Validates an RFC 1123 §2.1 label, as used for namespaces, hostnames and Service port names.
///
/// # Errors
/// Returns the violated rule.
pub fn dns1123_label(text: &str) -> Result<(), String> {
    if text.is_empty() || text.len() > LABEL_MAX || !is_label(text) {
        return Err(
            "must be an RFC 1123 label: at most 63 lowercase alphanumeric characters or '-', \
             starting and ending with an alphanumeric character"
                .into(),
        );
    }
    Ok(())
}

/// Validates an RFC 1035 §2.3.1 label, which older API servers require of Service names.
///
/// # Errors
/// Returns the violated rule.
pub fn dns1035_label(text: &str) -> Result<(), String> {
    let starts_well = text.as_bytes().first().is_some_and(u8::is_ascii_lowercase);
    if !starts_well || text.len() > LABEL_MAX || !is_label(text) {
        return Err(
            "must be an RFC 1035 label: at most 63 lowercase alphanumeric characters or '-', \
             starting with a letter and ending with an alphanumeric character"
                .into(),
        );
    }
    Ok(())
}

/// Validates an RFC 1123 subdomain, as used for most object names. Like the API server, this limits
/// only the total length: many pod names are a single label of more than 63 characters.
///
/// # Errors
/// Returns the violated rule.
pub fn dns1123_subdomain(text: &str) -> Result<(), String> {
    let good = text.len() <= SUBDOMAIN_MAX && text.split('.').all(|l| !l.is_empty() && is_label(l));
    if text.is_empty() || !good {
        return Err(
            "must be an RFC 1123 subdomain: at most 253 lowercase alphanumeric characters, '-' or \
             '.', with each label starting and ending with an alphanumeric character"
                .into(),
        );
    }
    Ok(())
}

/// Validates a name that can appear in a DNS query (RFC 1035 §2.3.4).
///
/// # Errors
/// Returns the violated rule.
pub fn dns_name(text: &str) -> Result<(), String> {
    dns1123_subdomain(text)?;
    match text.split('.').any(|label| label.len() > LABEL_MAX) {
        true => Err("must not have a DNS label longer than 63 characters".into()),
        false => Ok(()),
    }
}

/// Parses a domain name of a policy, which may begin with `*.` (`DomainName` in NPEP-133). Returns
/// it in lower case and without a trailing dot.
///
/// # Errors
/// Returns the violated rule.
pub fn domain_pattern(text: &str) -> Result<String, String> {
    let pattern = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let name = pattern.strip_prefix("*.").unwrap_or(&pattern);
    let is_valid = |label: &str| {
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        // The API's pattern has the range `A-z`, which lets a label begin with an underscore.
        label.bytes().all(inner) && !label.starts_with('-') && !label.ends_with(['-', '_'])
    };
    let problem = if name.contains('*') {
        "may have '*' only as its whole first label, as in *.example.org"
    } else if !name.is_ascii() {
        "must be ASCII; write an internationalized name in its xn-- form"
    } else if !name.contains('.')
        || name.split('.').any(|label| label.is_empty() || !is_valid(label))
    {
        "must be a domain name with at least two labels, such as example.org or *.example.org"
    } else if pattern.len() > DOMAIN_MAX || name.split('.').any(|label| label.len() > LABEL_MAX) {
        "must have at most 253 characters, and at most 63 in each label"
    } else {
        return Ok(pattern);
    };
    Err(problem.to_owned())
}

/// Maximum length of a domain name without its trailing dot (RFC 1035 §2.3.4).
const DOMAIN_MAX: usize = 253;

/// Validates a label key: up to 63 characters, with an optional DNS subdomain prefix and `/`.
///
/// # Errors
/// Returns the violated rule.
pub fn qualified_name(text: &str) -> Result<(), String> {
    let (prefix, name) = match text.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, text),
    };
    if prefix.is_some_and(|prefix| dns1123_subdomain(prefix).is_err()) {
        return Err("must have an RFC 1123 subdomain before the '/'".into());
    }
    if name.is_empty() || !is_label_text(name) {
        return Err(
            "must be a qualified name: at most 63 alphanumeric characters, '-', '_' or '.', \
             starting and ending with an alphanumeric character, with an optional DNS subdomain \
             prefix and '/'"
                .into(),
        );
    }
    Ok(())
}

/// Validates a label value.
///
/// # Errors
/// Returns the violated rule.
pub fn label_value(text: &str) -> Result<(), String> {
    if !is_label_text(text) {
        return Err(
            "must be a label value: at most 63 alphanumeric characters, '-', '_' or '.', starting \
             and ending with an alphanumeric character"
                .into(),
        );
    }
    Ok(())
}

/// Validates the name of a Service. Newer API servers allow it to begin with a digit
/// (`RelaxedServiceNameValidation`).
pub(crate) fn service_object_name(text: &str) -> Result<(), String> {
    dns1123_label(text)
}

/// Validates a container port name or a reference to one (`IsValidPortName`, RFC 6335 §5.1).
///
/// # Errors
/// Returns the violated rule.
pub fn port_name(text: &str) -> Result<(), String> {
    let good = (1..=15).contains(&text.len())
        && is_label(text)
        && !text.contains("--")
        && text.bytes().any(|byte| byte.is_ascii_lowercase());
    if !good {
        return Err(
            "must be a port name: at most 15 lowercase alphanumeric characters or '-', with at \
             least one letter and no leading, trailing or consecutive hyphens"
                .into(),
        );
    }
    Ok(())
}

/// Validates a name such as `example.com/a/b` (`IsDomainPrefixedPath`).
pub(crate) fn domain_prefixed_path(text: &str) -> Result<(), String> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    let (domain, path) = text.split_once('/').unwrap_or_default();
    if dns1123_subdomain(domain).is_err() || path.is_empty() || !path.bytes().all(good) {
        return Err("must be a domain-prefixed path, such as example.com/name".into());
    }
    Ok(())
}

/// Validates a key of a ConfigMap or Secret (`IsConfigMapKey`).
pub(crate) fn data_key(text: &str) -> Result<(), String> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if text.is_empty() || text.len() > SUBDOMAIN_MAX || !text.bytes().all(good) {
        return Err("must be 1 to 253 alphanumeric characters, '-', '_' or '.'".into());
    }
    if text == "." || text.starts_with("..") {
        return Err("must not be '.' or start with '..'".into());
    }
    Ok(())
}

/// Parses an IP address strictly: no zone, IPv4-mapped form or leading zeros.
///
/// # Errors
/// Returns the violated rule.
pub fn address(text: &str) -> Result<IpAddr, String> {
    let address: IpAddr = text.parse().map_err(|_| "must be a valid IP address".to_owned())?;
    if let IpAddr::V6(v6) = address
        && v6.to_ipv4_mapped().is_some()
    {
        return Err("must not be an IPv4-mapped IPv6 address; use the IPv4 form".into());
    }
    Ok(address)
}

/// Normalizes an address or CIDR to the notation that [`address`] accepts. Older API servers
/// accepted IPv4 octets with leading zeros (read as decimal) and IPv4-mapped IPv6 addresses, and
/// stored objects may still contain them.
pub fn canonical_address(text: &str) -> Cow<'_, str> {
    let (address, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    if let Some(v4) = address.parse::<Ipv6Addr>().ok().and_then(|v6| v6.to_ipv4_mapped()) {
        let prefix =
            rest.strip_prefix('/').map(|prefix| prefix.parse::<u8>().ok()?.checked_sub(96));
        return match prefix {
            None => v4.to_string().into(),
            Some(Some(prefix)) => format!("{v4}/{prefix}").into(),
            Some(None) => text.into(),
        };
    }
    let address = address.strip_prefix("::ffff:").filter(|_| rest.is_empty()).unwrap_or(address);
    let is_v4 = address.contains('.') && !address.contains(':');
    if !is_v4 {
        return text.into();
    }
    let plain = |number| match str::trim_start_matches(number, '0') {
        "" if !number.is_empty() => "0",
        plain => plain,
    };
    let numbers: Vec<&str> = address.split('.').map(plain).collect();
    format!("{}{rest}", numbers.join(".")).into()
}

/// Parses a unicast address that is reachable from other hosts.
///
/// # Errors
/// Returns the violated rule.
pub fn reachable_address(text: &str) -> Result<IpAddr, String> {
    let address = address(text)?;
    let problem = match address {
        _ if address.is_unspecified() => "the unspecified address",
        _ if address.is_loopback() => "a loopback address",
        _ if address.is_multicast() => "a multicast address",
        IpAddr::V4(v4) if v4.is_link_local() => "a link-local address",
        IpAddr::V6(v6) if v6.is_unicast_link_local() => "a link-local address",
        IpAddr::V4(v4) if v4.is_broadcast() => "the broadcast address",
        IpAddr::V4(_) | IpAddr::V6(_) => return Ok(address),
    };
    Err(format!("must not be {problem}"))
}

/// Whether `text` has the syntax of a DNS label. True for the empty string.
fn is_label(text: &str) -> bool {
    let good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.bytes().all(good) && !text.starts_with('-') && !text.ends_with('-')
}

/// Whether `text` has the syntax of a label value. True for the empty string.
fn is_label_text(text: &str) -> bool {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let end = |byte: Option<&u8>| byte.is_none_or(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    bytes.len() <= LABEL_MAX
        && bytes.iter().copied().all(good)
        && end(bytes.first())
        && end(bytes.last())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_object_names() {
        let long = "a".repeat(63);
        let too_long = "a".repeat(64);
        for (text, rfc1123, rfc1035, subdomain) in [
            ("web", true, true, true),
            ("1web", true, false, true),
            ("web-1", true, true, true),
            ("a.b", false, false, true),
            ("", false, false, false),
            ("-a", false, false, false),
            ("a-", false, false, false),
            ("Web", false, false, false),
            ("a_b", false, false, false),
            ("a..b", false, false, false),
            (".a", false, false, false),
            (&long, true, true, true),
            (&too_long, false, false, true),
        ] {
            assert_eq!(dns1123_label(text).is_ok(), rfc1123, "{text}");
            assert_eq!(dns1035_label(text).is_ok(), rfc1035, "{text}");
            assert_eq!(dns1123_subdomain(text).is_ok(), subdomain, "{text}");
        }
        assert!(dns_name(&long).is_ok());
        assert!(dns_name(&format!("a.{too_long}")).is_err());
        let name = [long.as_str(); 4].join(".");
        assert!(dns1123_subdomain(&name[..253]).is_ok());
        assert!(dns1123_subdomain(&name[..254]).is_err());
    }

    #[test]
    fn validates_labels() {
        for good in ["app", "app.kubernetes.io/name", "A_b.c-1", "9"] {
            assert!(qualified_name(good).is_ok(), "{good}");
        }
        for bad in ["", "/", "a/", "/a", "a/b/c", "-a", "a b", "A/b", &"a".repeat(64)] {
            assert!(qualified_name(bad).is_err(), "{bad}");
        }
        for good in ["", "1", "A.b_c-d", &"a".repeat(63)] {
            assert!(label_value(good).is_ok(), "{good}");
        }
        for bad in ["-", "a-", "a b", "ä", &"a".repeat(64)] {
            assert!(label_value(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn validates_port_names() {
        for good in ["http", "a", "h2c", "8080-tcp", "abcdefghijklmno"] {
            assert!(port_name(good).is_ok(), "{good}");
        }
        for bad in ["", "8080", "a--b", "-a", "a-", "HTTP", "abcdefghijklmnop"] {
            assert!(port_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn validates_addresses() {
        for good in ["10.0.0.1", "fd00::1"] {
            assert!(reachable_address(good).is_ok(), "{good}");
        }
        for bad in [
            "10.0.0.01",
            "10.0.0",
            "fe80::1%eth0",
            "::ffff:10.0.0.1",
            "0.0.0.0",
            "::",
            "127.0.0.1",
            "::1",
            "169.254.1.1",
            "fe80::1",
            "224.0.0.1",
            "ff02::1",
            "255.255.255.255",
        ] {
            assert!(reachable_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn normalizes_legacy_addresses() {
        for (sent, meant) in [
            ("10.96.0.011", "10.96.0.11"),
            ("010.000.0.0/08", "10.0.0.0/08"),
            ("::ffff:192.0.2.1", "192.0.2.1"),
            ("::ffff:c000:201", "192.0.2.1"),
            ("::ffff:10.0.0.0/104", "10.0.0.0/8"),
            ("::ffff:10.0.0.0/64", "::ffff:10.0.0.0/64"),
            ("fd00::1/64", "fd00::1/64"),
            ("10..0.1", "10..0.1"),
            ("None", "None"),
        ] {
            assert_eq!(canonical_address(sent), meant);
        }
    }
}
