//! Detection of IPsec policies. Constants are from `linux/xfrm.h`.

use std::io;

use rustix::net::netlink;

use super::netlink::{Socket, attribute};

const XFRM_MSG_GETSPDINFO: u16 = 0x25;
/// `struct xfrmu_spdinfo`, which starts with the numbers of inbound and outbound policies.
const XFRMA_SPD_INFO: u16 = 1;

const XFRM_MSG_GETDEFAULT: u16 = 0x28;
const XFRM_USERPOLICY_BLOCK: u8 = 1;

/// A query socket, or `None` if the kernel has no IPsec.
#[derive(Debug)]
pub(crate) struct IpsecPolicies(Option<Socket>);

impl IpsecPolicies {
    pub(crate) fn open() -> io::Result<Self> {
        match Socket::open(Some(netlink::XFRM), &[]) {
            Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => Ok(Self(None)),
            socket => socket.map(Some).map(Self),
        }
    }

    /// Whether the host has any inbound or outbound policy, or blocks what matches none.
    pub(crate) fn exist(&mut self) -> io::Result<bool> {
        let Some(socket) = &mut self.0 else { return Ok(false) };
        let mut exist = None;
        // The request's flags take the place of the netfilter header.
        socket.exchange(XFRM_MSG_GETSPDINFO, 0, 0, &[], |_, body| {
            exist = attribute(body, XFRMA_SPD_INFO)
                .and_then(<[u8]>::first_chunk)
                .map(|counts| *counts != [0; 8]);
        })?;
        let mut blocks = false;
        // The response has one byte for each of input, forwarding and output.
        socket.exchange_raw(XFRM_MSG_GETDEFAULT, 0, &[0; 4], |defaults| {
            blocks = [0, 2].iter().any(|at| defaults.get(*at) == Some(&XFRM_USERPOLICY_BLOCK));
        })?;
        Ok(exist.ok_or(io::ErrorKind::InvalidData)? || blocks)
    }
}
