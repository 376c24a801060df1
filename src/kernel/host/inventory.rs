//! The objects of an nftables table, and the commands that empty it in place.
//!
//! Deleting and recreating a table in one transaction is not atomic for packets. The kernel detaches
//! the old base chains only after it has activated the new ones, so for up to a few milliseconds a
//! packet passes both. Chains that stay switch from their old rules to their new ones at once.
//!
//! Constants are from `linux/netfilter/nf_tables.h`.

use std::collections::BTreeSet;
use std::io;

use plan::outputs::ruleset::{Ruleset, Set, frontends};

use super::netlink::{Family, NFT_MSG_GETCHAIN, NFT_MSG_GETOBJ, NftMonitor, attribute, text};

const NFT_MSG_GETSET: u16 = 10 << 8 | 10;

const NFTA_CHAIN_HANDLE: u16 = 2;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_SET_NAME: u16 = 2;
const NFTA_SET_FLAGS: u16 = 3;
const NFTA_SET_HANDLE: u16 = 16;
const NFTA_OBJ_NAME: u16 = 2;
const NFTA_OBJ_TYPE: u16 = 3;
const NFTA_OBJ_HANDLE: u16 = 6;

const NFT_SET_ANONYMOUS: u32 = 0x1;
const NFT_SET_MAP: u32 = 0x8;
/// Marks a dynamic set, which packets fill.
const NFT_SET_EVAL: u32 = 0x20;
const NFT_OBJECT_COUNTER: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    BaseChain,
    RegularChain,
    Set,
    Map,
}

/// A chain, set or map in the kernel.
#[derive(Debug)]
struct Object {
    kind: Kind,
    name: String,
    handle: u64,
    is_dynamic: bool,
}

impl Object {
    fn is_for_endpoints(&self) -> bool {
        self.name.starts_with(frontends::PREFIX)
    }
}

#[derive(Debug)]
struct Counter {
    handle: u64,
    is_for_endpoints: bool,
}

/// What a table contains, apart from rules and elements.
#[derive(Debug)]
pub(super) struct Inventory {
    /// Sets come first, because a map's elements may refer to chains.
    objects: Vec<Object>,
    counters: Vec<Counter>,
}

impl Inventory {
    /// Lists the `inet` table `table`. A missing table is empty.
    pub(super) fn read(monitor: &mut NftMonitor, table: &str) -> io::Result<Self> {
        let mut objects = monitor.list(NFT_MSG_GETSET, Family::Inet, table, named_set)?;
        objects.extend(monitor.list(NFT_MSG_GETCHAIN, Family::Inet, table, chain)?);
        let counters = monitor.list(NFT_MSG_GETOBJ, Family::Inet, table, counter)?;
        Ok(Self { objects, counters })
    }

    /// Whether the table has the maps for the endpoints of frontends.
    pub(super) fn has_endpoints(&self) -> bool {
        self.objects.iter().any(Object::is_for_endpoints)
    }

    /// Returns the commands that prepare `table` for `ruleset`.
    /// Dynamic sets keep their elements, and counters restart from zero.
    pub(super) fn clearing(&self, table: &str, ruleset: &Ruleset) -> String {
        let declared = declarations(ruleset);
        let inherits = ruleset.sets.iter().any(Set::is_inherited);
        let replaced = || self.objects.iter().filter(|it| !(inherits && it.is_for_endpoints()));

        let mut commands = format!("table inet {table}\n");
        if inherits {
            let chains =
                replaced().filter(|it| [Kind::BaseChain, Kind::RegularChain].contains(&it.kind));
            commands.extend(chains.map(|it| format!("flush chain inet {table} {}\n", it.name)));
        } else {
            commands += &format!("flush table inet {table}\n");
        }

        // Another program may have chosen the name of an undeclared object, so its handle is used.
        for Object { kind, name, handle, is_dynamic } in replaced() {
            let is_declared = declared.contains(&Declaration { kind: *kind, name });
            commands += &match kind {
                Kind::Set | Kind::Map if !is_declared => {
                    format!("delete set inet {table} handle {handle}\n")
                }
                Kind::BaseChain | Kind::RegularChain if !is_declared => {
                    format!("delete chain inet {table} handle {handle}\n")
                }
                Kind::Set if !is_dynamic => format!("flush set inet {table} {name}\n"),
                Kind::Map if !is_dynamic => format!("flush map inet {table} {name}\n"),
                Kind::BaseChain | Kind::RegularChain | Kind::Set | Kind::Map => continue,
            };
        }

        for Counter { handle, .. } in
            self.counters.iter().filter(|it| !(inherits && it.is_for_endpoints))
        {
            commands += &format!("delete counter inet {table} handle {handle}\n");
        }
        commands
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Declaration<'a> {
    kind: Kind,
    name: &'a str,
}

fn declarations(ruleset: &Ruleset) -> BTreeSet<Declaration<'_>> {
    let chains = ruleset.chains.iter().map(|chain| Declaration {
        kind: if chain.stage.is_some() { Kind::BaseChain } else { Kind::RegularChain },
        name: &chain.name,
    });
    let sets = ruleset.sets.iter().map(|set| Declaration {
        kind: if set.is_map() { Kind::Map } else { Kind::Set },
        name: &set.name,
    });
    chains.chain(sets).collect()
}

fn chain(attributes: &[u8]) -> Option<Object> {
    let has_hook = attribute(attributes, NFTA_CHAIN_HOOK).is_some();
    Some(Object {
        kind: if has_hook { Kind::BaseChain } else { Kind::RegularChain },
        name: text(attribute(attributes, NFTA_CHAIN_NAME))?.to_owned(),
        handle: handle(attributes, NFTA_CHAIN_HANDLE)?,
        is_dynamic: false,
    })
}

/// Returns `None` for an anonymous set, which is deleted with its rule.
fn named_set(attributes: &[u8]) -> Option<Object> {
    let flags = number(attributes, NFTA_SET_FLAGS).unwrap_or(0);
    if flags & NFT_SET_ANONYMOUS != 0 {
        return None;
    }
    Some(Object {
        kind: if flags & NFT_SET_MAP != 0 { Kind::Map } else { Kind::Set },
        name: text(attribute(attributes, NFTA_SET_NAME))?.to_owned(),
        handle: handle(attributes, NFTA_SET_HANDLE)?,
        is_dynamic: flags & NFT_SET_EVAL != 0,
    })
}

fn counter(attributes: &[u8]) -> Option<Counter> {
    let is_counter = number(attributes, NFTA_OBJ_TYPE)? == NFT_OBJECT_COUNTER;
    let handle = handle(attributes, NFTA_OBJ_HANDLE).filter(|_| is_counter)?;

    let name = text(attribute(attributes, NFTA_OBJ_NAME));
    let is_for_endpoints = frontends::REFUSALS.iter().any(|reason| name == Some(reason.as_str()));
    Some(Counter { handle, is_for_endpoints })
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    let bytes = attribute(attributes, kind)?.try_into().ok()?;
    Some(u32::from_be_bytes(bytes))
}

fn handle(attributes: &[u8], kind: u16) -> Option<u64> {
    let bytes = attribute(attributes, kind)?.try_into().ok()?;
    Some(u64::from_be_bytes(bytes))
}
