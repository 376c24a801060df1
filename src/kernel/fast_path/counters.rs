//! The programs' counters.

use anyhow::Result;
use vswitch::counters::{PortTotals, Totals};
use vswitch::port::PortIx;
use vswitch::verdict::Reason;

use super::abi::{Statistic, Traffic};
use super::programs::Maps;

/// The drops that the switch would count, with its reasons.
pub(super) const DROPS: [(Statistic, Reason); 5] = [
    (Statistic::NotMember, Reason::VxlanNotMember),
    (Statistic::WrongVni, Reason::VxlanVni),
    (Statistic::WrongVtep, Reason::VxlanVtep),
    (Statistic::NotForUs, Reason::NotForUs),
    (Statistic::PortGone, Reason::PortGone),
];

impl Maps {
    pub(super) fn statistic(&self, statistic: Statistic) -> Result<Traffic> {
        let of_cpus = self.statistics.get(&(statistic as u32), 0)?;
        Ok(of_cpus.iter().fold(Traffic::default(), |sum, cpu| sum + *cpu))
    }

    /// Adds what the programs have forwarded and dropped to the switch's totals.
    pub(super) fn add_totals(&self, totals: &mut Totals) -> Result<()> {
        let Traffic { packets, bytes } = self.statistic(Statistic::Forwarded)?;
        totals.received += packets;
        totals.received_bytes += bytes;
        totals.delivered += packets;
        totals.delivered_bytes += bytes;
        for (statistic, reason) in DROPS {
            let Traffic { packets, bytes } = self.statistic(statistic)?;
            totals.received += packets;
            totals.received_bytes += bytes;
            totals.dropped[reason as usize] += packets;
        }
        Ok(())
    }

    pub(super) fn add_port_totals(&self, port: PortIx, totals: &mut PortTotals) -> Result<()> {
        for cpu in self.ports.get(&port.0.into(), 0)?.iter() {
            totals.received += cpu.received.packets;
            totals.received_bytes += cpu.received.bytes;
            totals.delivered += cpu.delivered.packets;
            totals.delivered_bytes += cpu.delivered.bytes;
        }
        Ok(())
    }
}
