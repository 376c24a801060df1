"""Sending frames, and expecting them."""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Union

from .protocol import LabError, now_us

if TYPE_CHECKING:
    from scapy.packet import Packet

    from .place import Place

#: A scapy packet whose unset fields match anything, or a function. `None` matches all but the kernel's chatter.
Pattern = Union["Packet", Callable[["Packet"], object], None]

# From `linux/if_packet.h`.
SOL_PACKET = 263
PACKET_STATISTICS = 6

NEAREST_SHOWN = 3


class Sent:
    """An injected frame."""

    def __init__(self, place: Place, frame: bytes, time_us: int) -> None:
        self._place = place
        self._time_us = time_us
        self.frame = frame

    @property
    def way(self) -> list[dict[str, Any]]:
        """What each node has done with it. This waits until it is delivered, dropped or kept by a fault."""
        return list(self._place.lab.connection.call("fate", frame=self.frame.hex(), since_us=self._time_us))

    @property
    def drop_reason(self) -> str | None:
        """Why it was dropped, or `None` if it has not been so far."""
        reason: str | None = self.way[-1]["dropped"]
        return reason


class Tap:
    """The frames of an interface, in both directions. Each satisfies only one expectation."""

    def __init__(self, place: Place, interface: str) -> None:
        self._place = place
        self._since_us = now_us()
        response = place.lab.connection.request("tap", place=place.name, interface=interface)
        assert response.socket is not None
        self._socket = response.socket
        self.mac: str = response.value["mac"]
        #: Where a frame goes unless it says otherwise. A segment has no gateway.
        self.gateway_mac: str = response.value["gateway_mac"] if interface == "eth0" else "ff:ff:ff:ff:ff:ff"
        self._unclaimed: list[Packet] = []

    def send(self, packet: Packet | bytes) -> Sent:
        """Injects a frame, which this tap does not see."""
        if isinstance(packet, bytes):
            frame = packet
        else:
            from .matching import complete

            frame = complete(packet, self.mac, self.gateway_mac, self._place.addresses)

        sent = Sent(self._place, frame, now_us())
        self._socket.send(frame)
        return sent

    def expect(self, pattern: Pattern = None, *, count: int = 1, timeout: float = 10) -> Packet:
        """Waits for `count` matching packets, and returns the last."""
        __tracebackhide__ = True
        found: list[Packet] = []
        for packet in self._claim(pattern, timeout):
            found.append(packet)
            if len(found) >= count:
                return packet
        raise AssertionError(self._explain(pattern, f"{len(found)} of {count} packets within {timeout} s"))

    def expect_nothing(self, pattern: Pattern = None, *, timeout: float = 0.2) -> None:
        """Fails if a packet has matched, or does within the time."""
        __tracebackhide__ = True
        for packet in self._claim(pattern, timeout):
            raise AssertionError(f"{self._place} has seen {packet.summary()}\n  {packet!r}")
        if lost := self._lost():
            raise LabError(f"the tap on {self._place} has lost {lost} frames, because they were not read in time")

    def packets(self, pattern: Pattern = None, *, timeout: float = 0.2) -> list[Packet]:
        """Returns the matching packets so far, and those within the time. They remain for expectations."""
        from .matching import dissect, matches

        deadline = time.monotonic() + timeout
        while (frame := self._read(deadline)) is not None:
            self._unclaimed.append(dissect(frame))
        return [packet for packet in self._unclaimed if matches(pattern, packet)]

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> Tap:  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _claim(self, pattern: Pattern, timeout: float) -> Iterator[Packet]:
        from .matching import dissect, matches

        deadline = time.monotonic() + timeout
        index = 0
        while True:
            while index < len(self._unclaimed):
                if matches(pattern, self._unclaimed[index]):
                    yield self._unclaimed.pop(index)
                else:
                    index += 1

            frame = self._read(deadline)
            if frame is None:
                return
            self._unclaimed.append(dissect(frame))

    def _read(self, deadline: float) -> bytes | None:
        """Returns the next frame. Those that are waiting are still read for a second after the deadline."""
        if self._socket.fileno() == -1:
            raise LabError(f"the tap on {self._place} is closed: use it inside its `with` block")

        left = deadline - time.monotonic()
        if left < -1:
            return None

        self._socket.settimeout(max(left, 0))
        try:
            return self._socket.recv(1 << 17)
        except (socket.timeout, BlockingIOError):
            return None
        finally:
            self._socket.settimeout(None)

    def _lost(self) -> int:
        _, lost = struct.unpack("II", self._socket.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        return int(lost)

    def _explain(self, pattern: Pattern, outcome: str) -> str:
        from .matching import differences, nearest

        lines = [f"{self._place} has seen {outcome}, for {pattern!r}"]
        for packet in nearest(pattern, self._unclaimed)[:NEAREST_SHOWN]:
            lines.append(f"  nearest: {packet.summary()}")
            lines += [f"    {difference}" for difference in differences(pattern, packet)]

        for drop in self._place.lab.connection.call("drops", since_us=self._since_us):
            ends = " > ".join(drop["before"] or ["a frame"])
            if drop["dropped"] != "multicast":
                lines.append(f"  dropped on {drop['node']}: {ends}: {drop['dropped']}")

        if lost := self._lost():
            lines.append(f"  the tap has lost {lost} frames, because they were not read in time")
        return "\n".join(lines)
