//! The files with the addresses of nodes, which the next daemon must know before gossip has them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use conf::EncryptionMode;
use overlay::state_file;
use plan::inputs::stored::{Ledger, NODE_ADDRESSES};

use super::context::Context;
use super::diagnostics::Subject;

/// The name of the [`Ledger`] in the state directory.
const LEDGER: &str = "withheld.json";

pub(super) fn load_addresses(cx: &mut Context) {
    if cx.config.encryption.mode == EncryptionMode::Require {
        let read = read_addresses(&cx.config.paths.state.join(NODE_ADDRESSES));
        cx.stored.damage = read.as_ref().err().map(|why| format!("{why:#}"));
        cx.stored.node_addresses = read.unwrap_or_default();
    }

    let path = cx.config.paths.state.join(LEDGER);
    cx.stored.ledger = read_ledger(&path).unwrap_or_else(|error| {
        tracing::warn!("ignoring {}; {NODE_ADDRESSES} still applies: {error:#}", path.display());
        Ledger::default()
    });
}

/// Writes the files that differ from the plan. The next call retries a failure.
pub(super) fn save_addresses(cx: &mut Context) {
    let problem = save(cx).err().map(|why| format!("{why:#}"));
    cx.diagnostics.set_problem(Subject::AddressFiles, problem);
}

fn save(Context { config, plan, stored, .. }: &mut Context) -> Result<()> {
    if let Some(addresses) = plan.address_memory.node_addresses()
        && (*addresses != stored.node_addresses || stored.damage.is_some())
    {
        let text = String::from_iter(addresses.iter().map(|address| format!("{address}\n")));
        state_file::write(&config.paths.state.join(NODE_ADDRESSES), text.as_bytes())?;
        stored.node_addresses = addresses.clone();
        stored.damage = None;
    }

    let ledger = plan.ledger();
    if ledger != stored.ledger {
        state_file::write(&config.paths.state.join(LEDGER), &serde_json::to_vec(&ledger)?)?;
        stored.ledger = ledger;
    }
    Ok(())
}

fn read_addresses(path: &Path) -> Result<BTreeSet<IpAddr>> {
    let text = read_if_present(path)?.unwrap_or_default();
    let parse = |line: &str| line.parse().with_context(|| format!("{line:.64?} is not an address"));
    text.lines().map(parse).collect()
}

/// Whether the last daemon with the `state` directory had a tunnel that `mode = "auto"` encrypted.
pub(crate) fn had_encrypted_tunnels(state: &Path) -> Result<bool> {
    Ok(read_ledger(&state.join(LEDGER))?.has_encrypted_tunnels())
}

fn read_ledger(path: &Path) -> Result<Ledger> {
    let Some(text) = read_if_present(path)? else { return Ok(Ledger::default()) };
    Ok(serde_json::from_str(&text)?)
}

fn read_if_present(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::test_parts::Parts;

    #[test]
    fn a_damaged_file_gives_no_addresses_and_a_reason() {
        let Parts { cx, .. } = &mut Parts::new("encryption.mode = 'require'");
        let path = cx.config.paths.state.join(NODE_ADDRESSES);

        fs::write(&path, "192.0.2.1\n192.0.\0\0").unwrap();
        load_addresses(cx);
        assert!(cx.stored.node_addresses.is_empty());
        assert!(cx.stored.damage.as_ref().unwrap().contains("is not an address"));

        fs::write(&path, "192.0.2.1\n").unwrap();
        load_addresses(cx);
        assert_eq!(cx.stored.node_addresses, [[192, 0, 2, 1].into()].into());
        assert_eq!(cx.stored.damage, None);
    }
}
