//! Frame redirection between interfaces (tc-mirred(8)).

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{
    TcAction, TcActionAttribute, TcActionMirror, TcActionMirrorOption, TcActionOption,
    TcActionType, TcAttribute, TcFilterU32, TcFilterU32Option, TcHandle, TcMessage, TcMirror,
    TcMirrorActionType, TcOption, TcU32Key, TcU32Selector, TcU32SelectorFlags,
};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};

use super::error::unless;
use super::{LinkError, Netlink};

/// Handle of the ingress qdisc, `ffff:`.
const INGRESS: TcHandle = TcHandle { major: 0xffff, minor: 0 };

/// The first entry of the first table, `800::800` (tc-u32(8)). Without a fixed handle, each call
/// would add another filter.
const FILTER: TcHandle = TcHandle { major: 0x8000, minor: 0x0800 };

/// Priority 1, for every protocol (`ETH_P_ALL`, linux/if_ether.h).
const FIRST_FOR_ALL: TcHandle = TcHandle { major: 1, minor: 3_u16.to_be() };

impl Netlink {
    /// Redirects all frames received on `from` to the egress of `to`, replacing any earlier
    /// redirect.
    pub(super) fn redirect(&mut self, from: u32, to: u32) -> Result<(), LinkError> {
        // Another program's filter may have the fixed handle, or have kept the fast path's clsact qdisc
        // in place. The interface is Weft's own, so start afresh then.
        self.add_redirect(from, to).or_else(|error| {
            self.delete_ingress_qdisc(from).or(Err(error))?;
            self.add_redirect(from, to)
        })
    }

    fn add_redirect(&mut self, from: u32, to: u32) -> Result<(), LinkError> {
        let what = || {
            format!(
                "redirect interface {from} to {to}, which takes the modules sch_ingress, cls_u32 and act_mirred"
            )
        };
        self.add_ingress_qdisc(from, "ingress", what)?;
        let mut filter = message(from, INGRESS, FILTER);
        filter.header.info = FIRST_FOR_ALL.into();
        filter.attributes = vec![
            TcAttribute::Kind(TcFilterU32::KIND.to_owned()),
            TcAttribute::Options(vec![
                TcOption::U32(TcFilterU32Option::Selector(everything())),
                TcOption::U32(TcFilterU32Option::Action(vec![send_by(to)])),
            ]),
        ];
        let filter = RouteNetlinkMessage::NewTrafficFilter(filter);
        self.execute(filter, NLM_F_CREATE | NLM_F_REPLACE, what)
    }

    /// Adds a qdisc of this `kind` for the ingress hook, unless the interface has one of any kind.
    pub(super) fn add_ingress_qdisc(
        &mut self,
        index: u32,
        kind: &str,
        what: impl FnOnce() -> String,
    ) -> Result<(), LinkError> {
        let mut qdisc = message(index, TcHandle::INGRESS, INGRESS);
        qdisc.attributes = vec![TcAttribute::Kind(kind.to_owned())];
        let qdisc = RouteNetlinkMessage::NewQueueDiscipline(qdisc);
        unless(self.execute(qdisc, NLM_F_CREATE | NLM_F_EXCL, what), libc::EEXIST)
    }

    /// Deletes the qdisc of the ingress hook with all of its filters.
    pub(super) fn delete_ingress_qdisc(&mut self, index: u32) -> Result<(), LinkError> {
        let qdisc =
            RouteNetlinkMessage::DelQueueDiscipline(message(index, TcHandle::INGRESS, INGRESS));
        self.execute(qdisc, 0, || format!("delete the ingress qdisc of interface {index}"))
    }

    /// Whether an interface has the filter of [`Netlink::redirect`].
    pub(super) fn is_redirected(&mut self, index: u32) -> Result<bool, LinkError> {
        let request = message(index, INGRESS, TcHandle::UNSPEC);
        let filters =
            self.dump(&RouteNetlinkMessage::GetTrafficFilter(request), "list the filters")?;
        Ok(filters.iter().any(|filter| {
            matches!(filter, RouteNetlinkMessage::NewTrafficFilter(it) if it.header.handle == FILTER)
        }))
    }
}

pub(super) fn message(index: u32, parent: TcHandle, handle: TcHandle) -> TcMessage {
    let mut message = TcMessage::with_index(index.cast_signed());
    (message.header.parent, message.header.handle) = (parent, handle);
    message
}

/// Returns a match-all selector: one key with an empty mask.
fn everything() -> TcU32Selector {
    let mut selector = TcU32Selector::default();
    selector.flags = TcU32SelectorFlags::Terminal;
    (selector.nkeys, selector.keys) = (1, vec![TcU32Key::default()]);
    selector
}

fn send_by(index: u32) -> TcAction {
    let mut mirror = TcMirror::default();
    (mirror.eaction, mirror.ifindex) = (TcMirrorActionType::EgressRedir, index);
    // The host's own stack does not see the frame, even where it cannot be sent.
    mirror.generic.action = TcActionType::Stolen;
    let option = TcActionOption::Mirror(TcActionMirrorOption::Parms(mirror));
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![option]),
    ];
    action
}
