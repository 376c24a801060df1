//! TCP connections to routers, with optional MD5 signatures (RFC 2385).

// No safe crate in use sets `TCP_MD5SIG`.
#![allow(unsafe_code)]

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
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

pub(super) async fn connect(router: SocketAddr, password_file: Option<&Path>) -> Result<TcpStream> {
    let socket = if router.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(file) = password_file {
        sign(&socket, router, file)
            .with_context(|| format!("cannot use the password in {}", file.display()))?;
    }
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(router)).await.ok();
    Ok(connected.context("no response; check the firewall, and that the passwords match")??)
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
    let (value, len) = ((&raw const key).cast(), size_of::<Md5Key>().try_into()?);
    // SAFETY: `value` points to a live structure of `len` bytes, which the kernel only reads.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_MD5SIG, value, len)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error().into()) }
}

/// Returns `local`, and a global address of the other family on the same interface if it has one.
pub(super) fn next_hops(local: IpAddr) -> Result<Vec<IpAddr>> {
    let all = overlay::interfaces::interfaces()?;
    let interface = all.iter().find(|it| it.address == local).map(|it| &it.interface);
    let others = all.iter().filter(|it| Some(&it.interface) == interface).map(|it| it.address);
    let mut others = others.filter(|it| it.is_ipv4() != local.is_ipv4());
    let other = others.find(|it| conf::cluster::names::reachable_address(&it.to_string()).is_ok());
    Ok([local].into_iter().chain(other).collect())
}
