//! The rules for the addresses that programs in the members have added, such as keepalived.

use plan::compile::container_view::InterfaceView;
use plan::outputs::ruleset::Ip;
use plan::outputs::ruleset::added_tags::{self, Tagged};

use super::Rules;
use super::own::{Quoted, replace_in_rejection};
use crate::host::nft::list;

impl Rules {
    /// These rules must precede those for the members' own addresses.
    pub(super) fn translate_added(&mut self, view: &InterfaceView) {
        for tagged in added_tags::assign(&view.added) {
            if view.addresses.contains(&tagged.real) {
                self.receive_at(view, tagged);
            } else {
                self.send_to(tagged);
            }
        }
    }

    /// Leads to another member's address, which the container's firewall keeps seeing.
    fn send_to(&mut self, tagged: Tagged) {
        let Tagged { address, real, .. } = tagged;
        let ip = Ip::of(address);
        let is_meant = format!("ct original {ip} daddr {address}");

        self.to_others += &format!("{ip} daddr {address} dnat {ip} to {real}\n");
        self.show_destination +=
            &format!("{is_meant} {ip} daddr {real} {ip} daddr set {address}\n");
        self.show_source += &format!("{is_meant} {ip} saddr {real} {ip} saddr set {address}\n");
        self.restore += &tagged.rule().to_string();
    }

    /// Gives the tagged connections from within the cluster to one of the container's own.
    fn receive_at(&mut self, view: &InterfaceView, Tagged { address, real, dscp }: Tagged) {
        let ip = Ip::of(address);
        let clients = list(view.ranges.iter().filter(|range| Ip::of(**range) == ip));
        if clients.is_empty() {
            return;
        }

        // The first packet also passes the container's NAT rules, which may forward it to another member.
        let is_own = format!("ct original {ip} daddr {real}");
        let is_tagged = format!(
            "ct state new {is_own} {ip} dscp {dscp} ct original {ip} saddr {{ {clients} }}"
        );
        self.show_source += &format!(
            "{is_tagged} ct status & confirmed == 0 {ip} daddr set {address}\n\
             {is_tagged} {ip} dscp set 0\n"
        );
        self.to_own += &format!("{is_own} {ip} daddr {address} dnat {ip} to {address}\n");
        self.from_own += &format!("oifname != \"lo\" {ip} saddr {address} snat {ip} to {real}\n");

        // See `Rules::quote_own`.
        let replacing = replace_in_rejection(Quoted::Destination, real, address);
        self.quote_own += &format!(
            "ct reply {ip} saddr {address} {ip} daddr @members_{ip} ct status & snat == 0 {replacing}\n"
        );
    }
}
