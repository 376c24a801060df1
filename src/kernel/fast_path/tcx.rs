//! Coexistence with other programs on the ingress of a device.
//!
//! Weft's classic tc filters outlive the daemon, and any release can replace them. But an earlier
//! filter can end the chain before them. On such a device the program is also attached with a tcx
//! link, which runs first. The link ends with the process, so it cannot outlast a rollback.

use anyhow::{Context as _, Result};
use aya::programs::tc::{SchedClassifierLink, TcAttachOptions};
use aya::programs::{LinkOrder, SchedClassifier, TcAttachType};
use aya::util::KernelVersion;

use super::programs::{Hook, Programs};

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
        self.name.starts_with("weft_")
    }
}

pub(super) fn is_available() -> bool {
    KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(6, 6, 0))
}

/// Lists the tcx programs of a device in the order in which they run.
pub(super) fn attached(device: &str) -> Result<Vec<Attached>> {
    if !is_available() {
        return Ok(Vec::new());
    }
    let (_, programs) = SchedClassifier::query_tcx(device, TcAttachType::Ingress)
        .with_context(|| format!("cannot list the tcx programs of {device}"))?;
    let name = |info: &aya::programs::ProgramInfo| String::from_utf8_lossy(info.name()).into();
    Ok(programs.iter().map(|info| Attached { id: info.id(), name: name(info) }).collect())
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
