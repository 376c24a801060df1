//! Parsing of the node's `resolv.conf`.

use std::net::{SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;

use hickory_proto::rr::Name;
use rustix::net::netdevice::name_to_index;

/// The port of every name server; the file format has no way to specify another.
const PORT: u16 = 53;

/// The parts of resolv.conf(5) that the DNS server uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// The name servers, in file order.
    pub servers: Vec<SocketAddr>,
    /// The search domains.
    pub search: Vec<Name>,
}

impl ResolvConf {
    /// Parses the file contents. Like libc, it ignores unrecognized entries. The interface of a
    /// scoped address (`fe80::2%eth0`) must exist in the current network namespace.
    pub fn parse(text: &str) -> Self {
        let mut read = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => read.servers.extend(words.next().and_then(server)),
                Some("search" | "domain") => {
                    // The last such line wins.
                    read.search = words.filter_map(absolute).collect();
                }
                Some(_) | None => {}
            }
        }
        read
    }
}

fn server(text: &str) -> Option<SocketAddr> {
    let Some((ip, scope)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, PORT));
    };
    let named = UnixDatagram::unbound().ok().and_then(|socket| name_to_index(socket, scope).ok());
    let index = named.or_else(|| scope.parse().ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, index).into())
}

fn absolute(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    (!name.is_root()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_parses_like_libc() {
        let text = "# made by hand\nnameserver 192.0.2.1\nnameserver fd00::53\n\
                    domain old.example\nsearch a.example b.example.\noptions ndots:5\nnonsense\n";
        let read = ResolvConf::parse(text);
        assert_eq!(read.servers, ["192.0.2.1:53", "[fd00::53]:53"].map(|at| at.parse().unwrap()));
        assert_eq!(
            read.search,
            ["a.example.", "b.example."].map(|at| Name::from_ascii(at).unwrap())
        );
        assert_eq!(ResolvConf::parse(""), ResolvConf::default());
    }

    #[test]
    fn scope_is_an_interface_name_or_index() {
        let text = "nameserver fe80::2%lo\nnameserver fe80::3%7\nnameserver fe80::4%absent0\n\
                    nameserver 192.0.2.1%lo\nnameserver fe80::5%\n";
        let expected = ["[fe80::2%1]:53", "[fe80::3%7]:53"].map(|at| at.parse().unwrap());
        assert_eq!(ResolvConf::parse(text).servers, expected);
    }
}
