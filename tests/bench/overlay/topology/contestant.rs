//! The implementations that can be measured.

use std::fmt;

use anyhow::Result;
use clap::ValueEnum;
use lab::{Family, Interrupt};

use super::super::tools;
use super::super::wire::Wire;
use super::{Ground, kernel, nebula, ovs, policies, weft, wireguard};

/// An implementation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Contestant {
    /// K: the kernel's bridge and vxlan device, set up as flannel does
    Kernel,
    /// this tree's daemon with the kernel fast path
    Weft,
    /// the fast path through the host's stack, as on a host with firewall rules
    WeftRules,
    /// this tree's daemon without the fast path
    WeftUserspace,
    /// the fast path with direct routing
    WeftDirect,
    /// the fast path, every pod isolated both ways by policies
    WeftPolicies,
    /// the fast path over IPv4 where the others run over IPv6
    #[value(name = "weft-over-v4")]
    WeftOverV4,
    /// this tree's daemon with encrypted tunnels
    WeftEncrypted,
    /// the other build without the fast path
    OtherWeft,
    /// the other build with encrypted tunnels
    OtherEncrypted,
    /// wireguard-go as installed (it encrypts), pods on bridges
    WireguardGo,
    /// Nebula as installed (it encrypts), between the nodes themselves
    Nebula,
    /// Open vSwitch's userspace data path as installed, with VXLAN
    Ovs,
}

impl Contestant {
    /// The contestants that `--all` adds.
    pub(crate) const OTHERS: [Self; 3] = [Self::WireguardGo, Self::Nebula, Self::Ovs];

    /// Its name in tables, files and arguments.
    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns the description for the table's footnote.
    pub(crate) fn description(self) -> String {
        let help = self.to_possible_value().and_then(|value| value.get_help().cloned());
        help.unwrap_or_default().to_string()
    }

    pub(crate) fn is_weft(self) -> bool {
        self != Self::Kernel && !Self::OTHERS.contains(&self)
    }

    pub(super) fn is_other_build(self) -> bool {
        matches!(self, Self::OtherWeft | Self::OtherEncrypted)
    }

    /// Describes the missing prerequisites.
    pub(crate) fn missing(self) -> Option<String> {
        if self == Self::WireguardGo {
            wireguard::missing()
        } else if self == Self::Nebula {
            tools::missing(&[nebula::NEBULA])
        } else if self == Self::Ovs {
            tools::missing(&ovs::PROGRAMS)
        } else {
            None
        }
    }

    /// Whether the contestant runs on this wire. The additional ones support only IPv4.
    pub(crate) fn suits(self, wire: Wire) -> bool {
        !(Self::OTHERS.contains(&self) && wire.underlay() == Family::V6)
    }

    /// Returns the sections of `weft.toml` that select the data path.
    pub(super) fn data_path(self) -> String {
        let fast_path = "\n[fast_path]\nmode = \"required\"\n";
        match self {
            Self::Weft | Self::WeftPolicies | Self::WeftOverV4 => fast_path.to_owned(),
            Self::WeftRules => format!("{fast_path}bypass = \"never\"\n"),
            Self::WeftEncrypted | Self::OtherEncrypted => {
                format!("{fast_path}[encryption]\nmode = \"require\"\n")
            }
            Self::WeftDirect => format!("{fast_path}[routing]\ndirect = true\n"),
            Self::WeftUserspace | Self::OtherWeft => "\n[fast_path]\nmode = \"off\"\n".to_owned(),
            Self::Kernel | Self::WireguardGo | Self::Nebula | Self::Ovs => String::new(),
        }
    }

    pub(super) fn join_pods(self, ground: &mut Ground, interrupt: &Interrupt) -> Result<()> {
        match self {
            Self::Kernel => kernel::join(ground),
            Self::Weft
            | Self::WeftRules
            | Self::WeftUserspace
            | Self::WeftOverV4
            | Self::WeftEncrypted
            | Self::OtherWeft
            | Self::OtherEncrypted => weft::join(ground),
            Self::WeftDirect => {
                weft::join(ground)?;
                weft::wait_for_direct_routing(ground, interrupt)
            }
            Self::WeftPolicies => {
                weft::join(ground)?;
                policies::apply(ground, interrupt)
            }
            Self::WireguardGo => wireguard::join(ground),
            Self::Nebula => nebula::join(ground),
            Self::Ovs => ovs::join(ground, interrupt),
        }
    }
}

impl fmt::Display for Contestant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}
