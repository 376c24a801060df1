//! The match extensions that the rules of legacy iptables use.
//!
//! They are read from the kernel, because the rules may be those of a program that Weft cannot run. The layouts are from
//! `linux/netfilter_ipv4/ip_tables.h`, `linux/netfilter_ipv6/ip6_tables.h` and `linux/netfilter/x_tables.h`.

// No crate has these socket options.
#![allow(unsafe_code)]

use std::collections::BTreeSet;
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::net::{AddressFamily, SocketFlags, SocketType};

const SO_GET_INFO: libc::c_int = 64;
const SO_GET_ENTRIES: libc::c_int = 65;

/// Both requests begin with the table's name.
const NAME_LEN: usize = 32;
/// The length of `struct ipt_getinfo`, which ends with the size of the table.
const INFO_LEN: usize = 84;
/// The length of `struct ipt_get_entries`, which the table follows.
const ENTRIES_START: usize = (NAME_LEN + 4).next_multiple_of(align_of::<u64>());

/// What differs between IPv4 and IPv6.
#[derive(Debug, Clone, Copy)]
struct Family {
    domain: AddressFamily,
    level: libc::c_int,
    /// Where an entry has the offset of its target. That of the next entry follows.
    target_offset: usize,
    /// Where an entry's matches begin.
    matches: usize,
}

const IPV4: Family =
    Family { domain: AddressFamily::INET, level: libc::SOL_IP, target_offset: 88, matches: 112 };
const IPV6: Family = Family {
    domain: AddressFamily::INET6,
    level: libc::SOL_IPV6,
    target_offset: 140,
    matches: 168,
};

/// Returns the names of the matches in `table`, which has to exist.
pub(super) fn read(is_ipv4: bool, table: &str) -> io::Result<BTreeSet<String>> {
    let family = if is_ipv4 { IPV4 } else { IPV6 };
    let socket =
        rustix::net::socket_with(family.domain, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;

    let mut name = table.as_bytes().to_vec();
    name.resize(NAME_LEN, 0);

    let mut info = name.clone();
    info.resize(INFO_LEN, 0);
    get_option(&socket, family, SO_GET_INFO, &mut info)?;
    let size = *info.last_chunk().ok_or(io::ErrorKind::InvalidData)?;

    let mut entries = [&name[..], &size].concat();
    entries.resize(ENTRIES_START + u32::from_ne_bytes(size) as usize, 0);
    get_option(&socket, family, SO_GET_ENTRIES, &mut entries)?;

    parse(family, &entries[ENTRIES_START..]).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The kernel reads the request from `buffer`, and replaces it with the response.
fn get_option(
    socket: &OwnedFd,
    family: Family,
    option: libc::c_int,
    buffer: &mut [u8],
) -> io::Result<()> {
    let mut len = libc::socklen_t::try_from(buffer.len()).map_err(io::Error::other)?;
    let value = buffer.as_mut_ptr().cast();

    // SAFETY: the kernel accesses at most `len` bytes of `buffer`, in which any content is valid.
    let result =
        unsafe { libc::getsockopt(socket.as_raw_fd(), family.level, option, value, &raw mut len) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns `None` if a length is wrong.
fn parse(family: Family, mut entries: &[u8]) -> Option<BTreeSet<String>> {
    let mut names = BTreeSet::new();

    while !entries.is_empty() {
        let target = length_at(entries, family.target_offset)?;
        let next = length_at(entries, family.target_offset + 2)?;
        let (entry, later_entries) = entries.split_at_checked(next)?;

        let mut matches = entry.get(family.matches..target)?;
        while !matches.is_empty() {
            let (first, later_matches) = matches.split_at_checked(length_at(matches, 0)?)?;
            let name = CStr::from_bytes_until_nul(first.get(2..)?).ok()?;
            names.insert(name.to_string_lossy().into_owned());
            matches = later_matches;
        }
        entries = later_entries;
    }
    Some(names)
}

fn length_at(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(u16::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?).into())
}

/// Reads `input` as a table of each family.
pub fn fuzz(input: &[u8]) {
    for names in [IPV4, IPV6].into_iter().filter_map(|family| parse(family, input)) {
        assert!(names.len() <= input.len());
    }
}
