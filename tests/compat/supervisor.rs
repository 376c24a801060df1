//! The Ingress proxy's child under a supervisor of release 0.1.3, which the test plays.

use std::io::{IoSlice, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use cni::link::Netlink;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use crate::frozen;
use crate::support::{self, DEADLINE};

const HELLO: &str =
    r#"{"roles":["Http"],"name_servers":["127.0.0.1:53"],"domain":"cluster.local"}"#;

/// The supervisor's messages that add and remove a Gateway with the TCP port 8081 and the UDP port 5353.
fn scans() -> Vec<String> {
    frozen::text("proxy-scans.txt").lines().map(str::to_owned).collect()
}

fn send(socket: &UnixStream, byte: u8, descriptors: &[BorrowedFd<'_>]) {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(descriptors)));
    sendmsg(socket, &[IoSlice::new(&[byte])], &mut control, SendFlags::empty()).unwrap();
}

/// Answers two requests for ports, and returns them in ascending order.
fn serve(mut binder: &UnixStream, sockets: impl Fn([u8; 4]) -> Option<OwnedFd>) -> [[u8; 4]; 2] {
    let mut requests = [[0; 4]; 2];
    for request in &mut requests {
        binder.read_exact(request).unwrap();
        let socket = sockets(*request);
        send(binder, 0, socket.as_ref().map(OwnedFd::as_fd).as_slice());
    }
    requests.sort_unstable();
    requests
}

fn listen(port: u16) -> OwnedFd {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    listener.set_nonblocking(true).unwrap();
    listener.into()
}

#[test]
fn the_child_requests_its_ports_as_in_the_release() {
    harness::require_namespaces();
    let mut netlink = Netlink::open().unwrap();
    let loopback = netlink.link("lo").unwrap().index;
    netlink.set_up(loopback).unwrap();

    let (mut feed, input) = UnixStream::pair().unwrap();
    let (binder, their_binder) = UnixStream::pair().unwrap();
    binder.set_read_timeout(Some(DEADLINE)).unwrap();
    send(&feed, b'\n', &[listen(8080).as_fd()]);
    send(&feed, b' ', &[their_binder.as_fd()]);
    let mut child = Command::new(env!("CARGO_BIN_EXE_weft"))
        .args(["ingress", "serve", "--threads=1", "--shutdown-delay=0", "--child"])
        .args(["--manifests", "read-by-the-supervisor"])
        .stdin(OwnedFd::from(input))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();

    // A request is `[is_open, is_udp, port]`.
    let scans = scans();
    writeln!(feed, "{HELLO}\n{}", scans[0]).unwrap();
    let opened = serve(&binder, |[_, is_udp, high, low]| {
        let port = u16::from_be_bytes([high, low]);
        if is_udp == 0 {
            return Some(listen(port));
        }
        let socket = UdpSocket::bind(("127.0.0.1", port)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Some(socket.into())
    });
    assert_eq!(opened, [[1, 0, 0x1f, 0x91], [1, 1, 0x14, 0xe9]]);
    let client = TcpStream::connect("127.0.0.1:8081").unwrap();
    assert_eq!(support::get(client, "shop.test", "/").0, 301);

    writeln!(feed, "{}", scans[1]).unwrap();
    assert_eq!(serve(&binder, |_| None), [[0, 0, 0x1f, 0x91], [0, 1, 0x14, 0xe9]]);
    drop(feed);
    assert!(child.wait().unwrap().success());
}
