//! The matches and statements of the guard's rules. Constants are from `linux/netfilter/nf_tables.h`.

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{
    Bitwise, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey, Operator, Payload,
    Register, Verdict, VerdictAttribute,
};

use vswitch::service::Protocol;

use super::ranges::Set;
use crate::host::netlink::Family;

const NFTA_CT_DREG: u16 = 1;
const NFTA_CT_KEY: u16 = 2;
const NFTA_CT_SREG: u16 = 4;

const CT_STATE_NEW: u32 = 1 << 3;
const CT_DIRECTION_REPLY: u8 = 1;

/// The register at which every value and concatenation begins.
const FIRST: Register = Register::Reg32_00;

pub(super) type Steps = Vec<Expressions>;

/// One of a packet's two addresses or ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Source,
    Destination,
}

pub(super) const PORT_LEN: u32 = 2;

pub(super) fn has_family(is_ipv4: bool) -> Steps {
    let family = if is_ipv4 { Family::Ipv4 } else { Family::Ipv6 };
    vec![meta(MetaKey::Nfproto), compare(Operator::Equal, &[family as u8])]
}

pub(super) fn has_protocol(protocol: Protocol) -> Steps {
    vec![meta(MetaKey::L4Proto), compare(Operator::Equal, &[protocol.number()])]
}

/// Looks up the address and the port of one end.
pub(super) fn is_in(end: End, set: Set) -> Steps {
    let len = set.address_len();
    let source_offset = if set.is_ipv4 { 12 } else { 8 };
    let offset = if end == End::Source { source_offset } else { source_offset + len };
    let after_address = Register::from(u32::from(FIRST) + len / 4);

    vec![
        payload(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, len, FIRST),
        port(end, after_address),
        Expressions::Lookup(vec![Lookup::Set(set.name()), Lookup::SourceRegister(FIRST)]),
    ]
}

pub(super) fn is_udp_from(source: u16) -> Steps {
    let has_port = vec![port(End::Source, FIRST), compare(Operator::Equal, &source.to_be_bytes())];
    [has_protocol(Protocol::Udp), has_port].concat()
}

pub(super) fn arrives_on(interface: &str) -> Steps {
    has_name(MetaKey::Iifname, interface)
}

pub(super) fn leaves_by(interface: &str) -> Steps {
    has_name(MetaKey::Oifname, interface)
}

fn has_name(key: MetaKey, interface: &str) -> Steps {
    let mut name = interface.as_bytes().to_vec();
    name.resize(libc::IFNAMSIZ, 0);
    vec![meta(key), compare(Operator::Equal, &name)]
}

pub(super) fn is_reply() -> Steps {
    let direction = conntrack(libc::NFT_CT_DIRECTION, NFTA_CT_DREG);
    vec![direction, compare(Operator::Equal, &[CT_DIRECTION_REPLY])]
}

pub(super) fn is_new() -> Steps {
    has_conntrack_bit(libc::NFT_CT_STATE, &CT_STATE_NEW.to_ne_bytes())
}

pub(super) fn has_label(label: u8) -> Steps {
    has_conntrack_bit(libc::NFT_CT_LABELS, &(1_u128 << label).to_ne_bytes())
}

pub(super) fn set_label(label: u8) -> Steps {
    let bit = DataAttribute::Value((1_u128 << label).to_ne_bytes().to_vec());
    vec![immediate(FIRST, bit), conntrack(libc::NFT_CT_LABELS, NFTA_CT_SREG)]
}

pub(super) fn accept() -> Steps {
    vec![verdict(libc::NF_ACCEPT)]
}

pub(super) fn count_and_drop() -> Steps {
    let counter = Expressions::Other { expression_type: "counter".to_owned(), attributes: vec![] };
    vec![counter, verdict(libc::NF_DROP)]
}

fn meta(key: MetaKey) -> Expressions {
    Expressions::Meta(vec![Meta::Key(key), Meta::DestinationRegister(FIRST)])
}

fn port(end: End, register: Register) -> Expressions {
    let offset = if end == End::Source { 0 } else { PORT_LEN };
    payload(libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, PORT_LEN, register)
}

fn payload(header: libc::c_int, offset: u32, len: u32, register: Register) -> Expressions {
    Expressions::Payload(vec![
        Payload::DestinationRegister(register),
        Payload::Base(header.cast_unsigned()),
        Payload::Offset(offset),
        Payload::Len(len),
    ])
}

fn compare(operator: Operator, value: &[u8]) -> Expressions {
    let value = DataAttribute::Value(value.to_vec());
    Expressions::Cmp(vec![Cmp::SourceRegister(FIRST), Cmp::Op(operator), Cmp::Data(value)])
}

fn has_conntrack_bit(key: libc::c_int, bit: &[u8]) -> Steps {
    let zero = vec![0; bit.len()];
    let masked = Expressions::Bitwise(vec![
        Bitwise::SourceRegister(FIRST),
        Bitwise::DestinationRegister(FIRST),
        Bitwise::Length(u32::try_from(bit.len()).expect("a register has 16 bytes")),
        Bitwise::Mask(DataAttribute::Value(bit.to_vec())),
        Bitwise::Xor(DataAttribute::Value(zero.clone())),
    ]);
    vec![conntrack(key, NFTA_CT_DREG), masked, compare(Operator::NotEqual, &zero)]
}

/// Reads or writes a property of the connection, depending on the `role` of the register.
fn conntrack(key: libc::c_int, role: u16) -> Expressions {
    let attributes = vec![
        DefaultNla::new(NFTA_CT_KEY, key.to_be_bytes().to_vec()),
        DefaultNla::new(role, u32::from(FIRST).to_be_bytes().to_vec()),
    ];
    Expressions::Other { expression_type: "ct".to_owned(), attributes }
}

fn verdict(code: libc::c_int) -> Expressions {
    let code = VerdictAttribute::Code(Verdict::Other(code.cast_unsigned()));
    immediate(Register::Verdict, DataAttribute::Verdict(vec![code]))
}

fn immediate(register: Register, data: DataAttribute) -> Expressions {
    Expressions::Immediate(vec![Immediate::DestinationRegister(register), Immediate::Data(data)])
}
