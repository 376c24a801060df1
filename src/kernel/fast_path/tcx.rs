//! Coexistence with other programs on the ingress of a device.
//!
//! Weft's classic tc filters outlive the daemon, and any release can replace them. But an earlier
//! filter can end the chain before them. On such a device the program is also attached with tcx, which
//! runs first. On Weft's own devices, that outlives the daemon too. The underlay gets a link instead, which ends
//! with the process, because several networks may have a program there.

// aya attaches tcx programs only with links.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};

use anyhow::{Context as _, Result};
use aya::programs::tc::{SchedClassifierLink, TcAttachOptions};
use aya::programs::{LinkOrder, ProgramInfo, SchedClassifier, TcAttachType};

use super::features::has_tcx;
use super::programs::{Hook, Programs};

const NAME_PREFIX: &str = "weft_";

/// From `linux/bpf.h`.
const BPF_PROG_ATTACH: libc::c_int = 8;
const BPF_PROG_DETACH: libc::c_int = 9;
const BPF_TCX_INGRESS: u32 = 46;
const BPF_F_BEFORE: u32 = 1 << 3;

/// The argument of those commands.
#[repr(C)]
struct Request {
    target_ifindex: u32,
    attach_bpf_fd: libc::c_int,
    attach_type: u32,
    attach_flags: u32,
}

/// An attachment that ends when it is dropped.
pub(super) type TcxLink = SchedClassifierLink;

/// A program that is attached to a device.
#[derive(Debug)]
pub(super) struct Attached {
    pub(super) id: u32,
    pub(super) name: String,
}

impl Attached {
    /// Whether it belongs to any Weft network, such as a second one on the same underlay.
    pub(super) fn is_wefts(&self) -> bool {
        self.name.starts_with(NAME_PREFIX)
    }
}

/// Lists the tcx programs of a device in the order in which they run.
pub(super) fn attached(device: &str) -> Result<Vec<Attached>> {
    let name = |info: &ProgramInfo| String::from_utf8_lossy(info.name()).into();
    Ok(query(device)?.iter().map(|info| Attached { id: info.id(), name: name(info) }).collect())
}

fn query(device: &str) -> Result<Vec<ProgramInfo>> {
    if !has_tcx() {
        return Ok(Vec::new());
    }
    let (_, programs) = SchedClassifier::query_tcx(device, TcAttachType::Ingress)
        .with_context(|| format!("cannot list the tcx programs of {device}"))?;
    Ok(programs)
}

/// Attaches `program` before all others until [`detach_lasting`] is called or the device is deleted.
pub(super) fn attach_lasting(program: BorrowedFd<'_>, device: &str, index: u32) -> Result<()> {
    command(BPF_PROG_ATTACH, index, program, BPF_F_BEFORE)
        .with_context(|| format!("cannot attach a tcx program to {device}"))
}

/// Detaches the programs of any daemon from one of Weft's own devices, except the program `kept`.
pub(super) fn detach_lasting(device: &str, index: u32, kept: Option<u32>) -> Result<()> {
    for info in query(device)? {
        if info.name().starts_with(NAME_PREFIX.as_bytes()) && Some(info.id()) != kept {
            command(BPF_PROG_DETACH, index, info.fd()?.as_fd(), 0)
                .with_context(|| format!("cannot detach a tcx program from {device}"))?;
        }
    }
    Ok(())
}

fn command(
    command: libc::c_int,
    index: u32,
    program: BorrowedFd<'_>,
    flags: u32,
) -> io::Result<()> {
    let request = Request {
        target_ifindex: index,
        attach_bpf_fd: program.as_raw_fd(),
        attach_type: BPF_TCX_INGRESS,
        attach_flags: flags,
    };

    // SAFETY: the kernel only reads `request`, which has no padding and is valid for its whole size.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, &raw const request, size_of::<Request>()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

pub(super) fn attach(
    programs: &mut Programs,
    hook: Hook,
    device: &str,
    order: LinkOrder,
) -> Result<TcxLink> {
    let (program, options) = (programs.get_mut(hook)?, TcAttachOptions::TcxOrder(order));
    let id = program
        .attach_with_options(device, TcAttachType::Ingress, options)
        .with_context(|| format!("cannot attach {} to {device}", hook.name()))?;
    Ok(program.take_link(id)?)
}
