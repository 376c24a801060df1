"""Comparing and completing scapy packets. Only this module needs scapy."""

from __future__ import annotations

import os
from itertools import islice
from typing import TYPE_CHECKING

try:
    from scapy.layers.inet import IP
    from scapy.layers.inet6 import IPv6
    from scapy.layers.l2 import ARP, Dot3, Ether
    from scapy.packet import NoPayload, Packet, Padding, Raw
except ImportError as error:
    raise ImportError("expecting packets needs scapy: install `weft-test[scapy]`") from error

if TYPE_CHECKING:
    from .wire import Pattern

#: The ICMPv6 types of multicast listener and neighbor discovery.
CHATTER_TYPES = {130, 131, 132, 133, 134, 135, 136, 143}


def dissect(frame: bytes, time: float) -> Packet:
    packet = Ether(frame)
    packet.time = time
    return packet


def complete(packet: Packet, mac: str, gateway_mac: str, addresses: list[str]) -> bytes:
    """Fills in the unset addresses, which scapy would take from this machine's own interfaces."""
    if len(list(islice(packet, 2))) > 1:
        raise ValueError(f"{packet!r} stands for several packets: send each of them")

    frame = packet.copy() if isinstance(packet, (Ether, Dot3)) else Ether() / packet
    frame.fields.setdefault("src", mac)
    frame.fields.setdefault("dst", gateway_mac)

    ipv4 = next((address for address in addresses if ":" not in address), "0.0.0.0")
    ipv6 = [address for address in addresses if ":" in address]
    # A link-local address is the last choice.
    ipv6.sort(key=lambda address: address.startswith("fe80:"))
    sources = {IP: {"src": ipv4}, IPv6: {"src": [*ipv6, "::"][0]}, ARP: {"psrc": ipv4, "hwsrc": frame.src}}

    for kind, fields in sources.items():
        if (layer := frame.getlayer(kind)) is not None:
            layer.fields = fields | layer.fields
    return bytes(frame)


def next_hop(packet: Packet) -> str | None:
    """Returns the IP destination of a packet whose MAC destination is unset."""
    layer = packet.getlayer(IP) or packet.getlayer(IPv6)
    is_addressed = isinstance(packet, (Ether, Dot3)) and "dst" in packet.fields
    return None if is_addressed or layer is None else str(layer.dst)


def matches(pattern: Pattern, packet: Packet) -> bool:
    if pattern is None:
        return not is_chatter(packet)
    if isinstance(pattern, Packet):
        return not differences(pattern, packet)
    if isinstance(pattern, bytes):
        return bytes(packet) == pattern
    if isinstance(pattern, type):
        return bool(packet.haslayer(pattern))
    return bool(pattern(packet))


def is_chatter(packet: Packet) -> bool:
    """Whether a kernel sends such packets by itself."""
    layers = [layer for layer in _layers(packet) if type(layer).__name__.startswith("ICMPv6")]
    return bool(packet.haslayer(ARP)) or any(layer.fields.get("type") in CHATTER_TYPES for layer in layers[:1])


def nearest(pattern: Pattern, packets: list[Packet]) -> list[Packet]:
    """Sorts packets by their number of differences, and then the latest first."""
    relevant = [packet for packet in reversed(packets) if not is_chatter(packet)]
    return sorted(
        relevant, key=lambda packet: sum(100 if it.startswith("no ") else 1 for it in differences(pattern, packet))
    )


def differences(pattern: Pattern, packet: Packet) -> list[str]:
    """Describes the fields that are set in `pattern`, and have another value in `packet`."""
    if not isinstance(pattern, Packet):
        return []

    found: list[str] = []
    rest = _layers(packet)
    for wanted in _layers(pattern):
        name = type(wanted).__name__
        if type(wanted) in (Raw, Padding):
            if "load" not in wanted.fields:
                return found
            return found + _payload_differences(bytes(wanted), rest, is_whole=wanted is not pattern)

        position = next((at for at, layer in enumerate(rest) if type(layer) is type(wanted)), None)
        if position is None:
            return [*found, f"no {name} layer"]

        for field, value in wanted.fields.items():
            actual = rest[position].getfieldval(field)
            if value is not None and not _is_equal(wanted, field, value, actual):
                found.append(f"{name}.{field} is {actual}, expected {value}")
        rest = rest[position + 1 :]
    return found


def _payload_differences(wanted: bytes, layers: list[Packet], *, is_whole: bool) -> list[str]:
    """Scapy may have taken the payload for padding, or for a protocol that it knows."""
    # Without headers, the pattern does not say where the payload begins.
    starts = range(1 if is_whole else len(layers))
    payloads = [_without_padding(layers[start:]) for start in starts]
    if wanted in payloads or wanted in [bytes(layer) for layer in layers[: len(starts)]]:
        return []

    payload = payloads[-1]
    at = len(os.path.commonprefix([payload, wanted]))
    lengths = f"payload has {len(payload)} bytes, expected {len(wanted)}"
    return [f"{lengths}; from byte {at} it is {payload[at : at + 40]!r}, expected {wanted[at : at + 40]!r}"]


def _is_equal(layer: Packet, field: str, wanted: object, actual: object) -> bool:
    if wanted == actual:
        return True

    # TCP's options are padded, and have several spellings.
    if isinstance(wanted, list) and isinstance(actual, list):
        codec = layer.get_field(field)
        return bool(codec.addfield(layer, b"", wanted) == codec.addfield(layer, b"", actual))

    # As in scapy, a list holds alternatives, and a pair of numbers is a range.
    if isinstance(wanted, list) and not isinstance(actual, list):
        return any(_is_equal(layer, field, choice, actual) for choice in wanted)
    if isinstance(wanted, tuple) and isinstance(actual, int):
        lowest, highest = wanted
        return bool(lowest <= actual <= highest)

    # Addresses have several spellings, and scapy makes a generator of one with a prefix length.
    if isinstance(actual, str) and isinstance(wanted, str):
        codec = layer.get_field(field)
        return bool(codec.i2m(layer, wanted) == codec.i2m(layer, actual))
    return isinstance(actual, str) and hasattr(wanted, "net") and actual in wanted  # type: ignore[operator]


def _layers(packet: Packet) -> list[Packet]:
    layers = []
    while not isinstance(packet, NoPayload):
        layers.append(packet)
        packet = packet.payload
    return layers


def _without_padding(layers: list[Packet]) -> bytes:
    payload = bytes(layers[0]) if layers else b""
    padding = sum(len(layer.load) for layer in layers if isinstance(layer, Padding))
    return payload[: len(payload) - padding]
