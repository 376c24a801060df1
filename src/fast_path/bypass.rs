//! The decision whether packets between nodes may skip the host's IP stack.

use std::time::{Duration, Instant};

use anyhow::Result;
use conf::Bypass;
use rustix::time::{ClockId, clock_gettime};

use super::devices::Devices;
use crate::host::bypass::HostRules;
use crate::host::ipsec::IpsecPolicies;

/// How long a decision lasts unless it is renewed. Without a daemon, no new rule would be noticed.
const LEASE: Duration = Duration::from_secs(4);

/// The interface that carries the tunnel.
#[derive(Debug, Clone)]
pub(super) struct UnderlayDevice {
    pub(super) name: String,
    pub(super) is_ipv4: bool,
    /// Whether it is a VPN device, which tunnel packets must not leave.
    pub(super) is_bound: bool,
    /// Why it has no program.
    pub(super) fault: Option<String>,
}

#[derive(Debug)]
pub(super) struct BypassCheck {
    pub(super) setting: Bypass,
    ipsec: IpsecPolicies,
    rules: HostRules,
}

impl BypassCheck {
    pub(super) fn new(setting: Bypass) -> Result<Self> {
        Ok(Self { setting, ipsec: IpsecPolicies::open()?, rules: HostRules::open()? })
    }

    /// Returns why packets must take the host's normal path. What cannot be checked counts too.
    pub(super) fn obstacle(
        &mut self,
        underlay: &UnderlayDevice,
        devices: &mut Devices,
        now: Instant,
    ) -> Option<String> {
        let found = self.find(underlay, devices, now);
        found.unwrap_or_else(|error| Some(format!("cannot check the host's rules: {error:#}")))
    }

    fn find(
        &mut self,
        underlay: &UnderlayDevice,
        devices: &mut Devices,
        now: Instant,
    ) -> Result<Option<String>> {
        let name = &underlay.name;
        Ok(if self.setting == Bypass::Never {
            Some("`bypass` under [fast_path] is \"never\"".to_owned())
        } else if underlay.is_bound {
            Some(format!("{name} is a VPN device"))
        } else if underlay.fault.is_some() {
            underlay.fault.clone()
        } else if self.ipsec.exist()? {
            Some("there are IPsec policies".to_owned())
        } else if self.setting == Bypass::Always {
            None
        } else if let Some(rule) = self.rules.find(underlay.is_ipv4, now)? {
            Some(rule)
        } else {
            devices.foreign_program(name)?.map(|found| format!("{name} has {found}"))
        })
    }

    /// Returns until when a decision made now holds, in the programs' clock.
    pub(super) fn deadline_ns(&self) -> u64 {
        if self.setting == Bypass::Always {
            return u64::MAX;
        }
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        (now + LEASE).as_nanos().try_into().unwrap_or(u64::MAX)
    }
}
