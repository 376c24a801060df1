//! TCP connections to routers, with optional MD5 signatures (RFC 2385).

// No safe crate in use sets `TCP_MD5SIG` or `IP_MINTTL`.
#![allow(unsafe_code)]

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use conf::{BgpConfig, BgpRouter};
use socket2::SockAddr;
use tokio::net::{TcpSocket, TcpStream};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// `TCP_MD5SIG_MAXKEYLEN` of `linux/tcp.h`.
const PASSWORD_LEN_MAX: usize = 80;

/// `struct tcp_md5sig`.
#[repr(C)]
struct Md5Key {
    address: socket2::SockAddrStorage,
    flags_and_prefix_len: [u8; 2],
    len: u16,
    interface: i32,
    key: [u8; PASSWORD_LEN_MAX],
}

/// The TTL of a packet that has passed no router (RFC 5082).
const TTL_MAX: u8 = 255;

pub(super) async fn connect(
    config: &BgpConfig,
    router: &BgpRouter,
    source: IpAddr,
) -> Result<TcpStream> {
    let to = super::addresses::destination(router)?;
    let (socket, level, [ttl, min_ttl]) = match to {
        SocketAddr::V4(_) => {
            (TcpSocket::new_v4()?, libc::IPPROTO_IP, [libc::IP_TTL, libc::IP_MINTTL])
        }
        SocketAddr::V6(_) => (
            TcpSocket::new_v6()?,
            libc::IPPROTO_IPV6,
            [libc::IPV6_UNICAST_HOPS, libc::IPV6_MINHOPCOUNT],
        ),
    };
    for name in [ttl].into_iter().chain(config.ttl_security.then_some(min_ttl)) {
        set_option(&socket, level, name, &libc::c_int::from(TTL_MAX))?;
    }
    if let Some(file) = &config.password_file {
        sign(&socket, to, file)
            .with_context(|| format!("cannot use the password in {}", file.display()))?;
    }
    // This keeps the scope of a link-local address.
    let mut from = to;
    from.set_ip(source);
    from.set_port(0);
    socket.bind(from).with_context(|| format!("cannot connect from {source}"))?;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(to)).await.ok();
    let connected = connected.with_context(|| {
        let ttl = if config.ttl_security { ", that the router sends a TTL of 255" } else { "" };
        format!("no response to {source}; check the firewall{ttl}, and that the passwords match")
    });
    Ok(connected??)
}

fn sign(socket: &TcpSocket, router: SocketAddr, file: &Path) -> Result<()> {
    let mut text = Vec::new();
    std::fs::File::open(file)?.take(4096).read_to_end(&mut text)?;
    let password = text.trim_ascii_end();
    // An empty key would turn signatures off.
    ensure!(
        (1..=PASSWORD_LEN_MAX).contains(&password.len()),
        "it must have 1 to {PASSWORD_LEN_MAX} bytes"
    );
    let mut key = Md5Key {
        address: SockAddr::from(router).as_storage(),
        flags_and_prefix_len: [0; 2],
        len: password.len().try_into()?,
        interface: 0,
        key: [0; PASSWORD_LEN_MAX],
    };
    key.key[..password.len()].copy_from_slice(password);
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_MD5SIG, &key)
}

fn set_option<T>(
    socket: &TcpSocket,
    level: libc::c_int,
    name: libc::c_int,
    value: &T,
) -> Result<()> {
    let (value, len) = (std::ptr::from_ref(value).cast(), size_of::<T>().try_into()?);
    // SAFETY: `value` points to a live value of `len` bytes, which the kernel only reads.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error().into()) }
}
