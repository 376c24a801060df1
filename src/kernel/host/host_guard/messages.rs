//! The netlink transactions that create the guard's table and fill its sets. `nft` cannot send them,
//! because a table belongs to the socket that has created it.

use std::collections::BTreeSet;

use netlink_packet_core::{
    DefaultNla, Emitable, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, Hook, HookNumber, InetHookNumber, ListAttribute,
    NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute, SetDescription, SetElementAttribute,
    SetElementList, SetElementMessage, SetFlags, SetMessage, TableAttribute, TableFlags,
    TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use plan::outputs::host_guard::HostGuard;
use plan::outputs::ruleset::detour::{DIRECT_LABEL, TUNNELLED_LABEL};
use plan::outputs::ruleset::stage;

use super::Table;
use super::expression::{self, End, PORT_LEN, Steps};
use super::ranges::{Element, Kind, PROTOCOLS, Set};

const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_SET_FIELD_LEN: u16 = 1;
const NFTA_DATA_VALUE: u16 = 1;

/// The data types by which `nft` prints a key. A concatenation has six bits for each.
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
const TYPE_PORT: u32 = 13;

/// A response repeats the message that has failed, and must fit the socket's read buffer.
const ELEMENTS_PER_MESSAGE: usize = 256;

/// Messages that the kernel applies together.
#[derive(Debug)]
pub(in crate::host) struct Transaction(Vec<NfTablesMessage>);

impl Transaction {
    pub(super) fn encode(&self) -> Vec<u8> {
        let of_batch = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFNL_SUBSYS_NFTABLES);
        let of_table = NetfilterHeader::new(NetfilterProtoFamily::Inet, 0, 0);

        let mut bytes = encode(NetfilterMessage::new(of_batch.clone(), ControlMessage::BatchBegin));
        for message in &self.0 {
            bytes.extend(encode(NetfilterMessage::new(of_table.clone(), message.clone())));
        }
        bytes.extend(encode(NetfilterMessage::new(of_batch, ControlMessage::BatchEnd)));
        bytes
    }
}

fn encode(message: NetfilterMessage) -> Vec<u8> {
    let is_addition = matches!(
        message.inner,
        NetfilterMessageInner::NfTables(NfTablesMessage::NewRule(_) | NfTablesMessage::NewSet(_))
    );
    let addition_flags = if is_addition { NLM_F_CREATE | NLM_F_APPEND } else { 0 };

    let mut message = NetlinkMessage::new(NetlinkHeader::default(), message.into());
    message.header.flags = NLM_F_REQUEST | addition_flags;
    message.finalize();

    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

/// Deletes the table of the boot.
pub(super) fn removal() -> Transaction {
    Transaction(vec![NfTablesMessage::DeleteTable(table_message(
        Table::Boot.name(),
        TableFlags::empty(),
    ))])
}

/// Creates the table with empty sets.
pub(super) fn table(guard: &HostGuard, table: Table) -> Transaction {
    let name = table.name();
    let flags = if table == Table::Owned { TableFlags::Owner } else { TableFlags::empty() };
    let mut messages = vec![NfTablesMessage::NewTable(table_message(name, flags))];
    messages.extend(Set::all().zip(1..).map(|(each, id)| set(name, each, id)));

    messages.extend(chain(name, "arrivals", InetHookNumber::PreRouting, arrival_rules(guard)));
    messages.extend(chain(name, "output", InetHookNumber::LocalOut, output_rules(guard)));
    Transaction(messages)
}

/// Labels the connections of other hosts that arrive through the tunnel, as the detour does.
fn arrival_rules(guard: &HostGuard) -> Vec<Steps> {
    let rule = |is_ipv4| {
        [
            expression::arrives_on(&guard.interface),
            expression::is_new(),
            expression::has_family(is_ipv4),
            expression::is_in(End::Source, Set { kind: Kind::Nodes, is_ipv4 }),
            expression::set_label(TUNNELLED_LABEL),
        ]
        .concat()
    };
    vec![rule(true), rule(false)]
}

/// The main table replaces the destination of all that it diverts, so these rules match only without it.
fn output_rules(guard: &HostGuard) -> Vec<Steps> {
    let drops = |condition: Steps, kinds: &[Kind]| {
        [true, false].map(|is_ipv4| {
            let sets = kinds.iter().map(|kind| Set { kind: *kind, is_ipv4 });
            let lookups = sets.flat_map(|set| expression::is_in(End::Destination, set)).collect();
            [
                condition.clone(),
                expression::has_family(is_ipv4),
                lookups,
                expression::count_and_drop(),
            ]
            .concat()
        })
    };

    let harmless = [
        expression::is_udp_from(guard.tunnel_port),
        expression::leaves_by("lo"),
        expression::leaves_by(&guard.interface),
    ];
    let mut rules = harmless.map(|condition| [condition, expression::accept()].concat()).to_vec();
    rules.extend(drops(expression::has_label(TUNNELLED_LABEL), &[Kind::Nodes]));
    rules.push([expression::is_reply(), expression::accept()].concat());
    rules.push([expression::has_label(DIRECT_LABEL), expression::accept()].concat());
    for protocol in PROTOCOLS {
        let node_ports = [Kind::Nodes, Kind::NodePorts(protocol)];
        rules.extend(drops(expression::has_protocol(protocol), &node_ports));
        rules.extend(drops(expression::has_protocol(protocol), &[Kind::Ports(protocol)]));
    }
    rules.extend(drops(Steps::new(), &[Kind::Routed]));
    rules
}

/// Changes the sets from `before` to `after`. Deletions come first, because ranges must not overlap.
pub(super) fn changes(
    table: Table,
    before: &BTreeSet<Element>,
    after: &BTreeSet<Element>,
) -> Vec<Transaction> {
    let deleted = elements(table.name(), &Vec::from_iter(before.difference(after)));
    let added = elements(table.name(), &Vec::from_iter(after.difference(before)));
    let deletions = deleted.into_iter().map(NfTablesMessage::DeleteSetElement);
    let additions = added.into_iter().map(NfTablesMessage::NewSetElement);

    // This keeps a transaction below the default size of a socket's send buffer.
    let messages = Vec::from_iter(deletions.chain(additions));
    messages.chunks(8).map(|chunk| Transaction(chunk.to_vec())).collect()
}

fn elements(table: &str, sorted: &[&Element]) -> Vec<SetElementMessage> {
    let range = |element: &&Element| {
        ListAttribute::Element(vec![
            SetElementAttribute::Key(DataAttribute::Value(element.first.bytes())),
            SetElementAttribute::KeyEnd(vec![DefaultNla::new(
                NFTA_DATA_VALUE,
                element.last.bytes(),
            )]),
        ])
    };
    let message = |chunk: &[&Element]| SetElementMessage {
        attributes: vec![
            SetElementList::Table(table.to_owned()),
            SetElementList::Set(chunk[0].set.name()),
            SetElementList::Elements(chunk.iter().map(range).collect()),
        ],
    };

    let of_sets = sorted.chunk_by(|one, next| one.set == next.set);
    of_sets.flat_map(|of_set| of_set.chunks(ELEMENTS_PER_MESSAGE)).map(message).collect()
}

fn table_message(name: &str, flags: TableFlags) -> TableMessage {
    let attributes = vec![TableAttribute::Name(name.to_owned()), TableAttribute::Flags(flags)];
    TableMessage { attributes }
}

fn set(table: &str, set: Set, id: u32) -> NfTablesMessage {
    let address_type = if set.is_ipv4 { TYPE_IPV4 } else { TYPE_IPV6 };
    let key_type = address_type << 6 | TYPE_PORT;
    let key_len = (set.address_len() + PORT_LEN).next_multiple_of(4);

    let lengths = [set.address_len(), PORT_LEN].into_iter().map(|len| {
        let length = DefaultNla::new(NFTA_SET_FIELD_LEN, len.to_be_bytes().to_vec());
        let mut nested = vec![0; length.buffer_len()];
        length.emit(&mut nested);
        DefaultNla::new(NFTA_LIST_ELEM, nested)
    });

    let attributes = vec![
        SetAttribute::Table(table.to_owned()),
        SetAttribute::Name(set.name()),
        SetAttribute::Id(id),
        SetAttribute::Flags(SetFlags::Interval | SetFlags::Concat),
        SetAttribute::KeyType(key_type),
        SetAttribute::KeyLen(key_len),
        SetAttribute::Description(vec![SetDescription::Concat(lengths.collect())]),
    ];
    NfTablesMessage::NewSet(SetMessage { attributes })
}

fn chain(table: &str, name: &str, hook: InetHookNumber, rules: Vec<Steps>) -> Vec<NfTablesMessage> {
    let priority = (stage::HOST_DETOUR.priority + 1).cast_unsigned();
    let attributes = vec![
        ChainAttribute::Table(table.to_owned()),
        ChainAttribute::Name(name.to_owned()),
        ChainAttribute::Type("filter".to_owned()),
        ChainAttribute::Hook(vec![Hook::Number(HookNumber::Inet(hook)), Hook::Priority(priority)]),
    ];

    let rule = |steps: Steps| {
        let attributes = vec![
            RuleAttribute::Table(table.to_owned()),
            RuleAttribute::Chain(name.to_owned()),
            RuleAttribute::Expressions(steps.into_iter().map(Into::into).collect()),
        ];
        NfTablesMessage::NewRule(RuleMessage { attributes })
    };
    let chain = NfTablesMessage::NewChain(ChainMessage { attributes });
    [chain].into_iter().chain(rules.into_iter().map(rule)).collect()
}
