"""Sending frames, and expecting them."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Union

from .protocol import LabError

if TYPE_CHECKING:
    from scapy.packet import Packet

    from .place import Place

#: A scapy packet whose unset fields match anything, a frame or a function. `None` matches all but the kernel's chatter.
Pattern = Union["Packet", bytes, Callable[["Packet"], object], None]

NEAREST_SHOWN = 3


class Sent:
    """An injected frame."""

    def __init__(self, place: Place, frame: bytes) -> None:
        self._place = place
        self._since = place.lab.record.now()
        self.frame = frame

    @property
    def way(self) -> list[dict[str, Any]]:
        """What each node has done with it. This waits until it is delivered, dropped or kept by a fault."""
        return self._place.lab.record.way(self._place, self.frame, self._since)

    @property
    def drop_reason(self) -> str | None:
        """Why it was dropped, or `None` if it has not been so far."""
        reason: str | None = self.way[-1]["dropped"]
        return reason


class Tap:
    """The frames of an interface, in both directions. Each satisfies only one expectation."""

    def __init__(self, place: Place, interface: str, *, exclusive: bool = False) -> None:
        self._place = place
        self._interface = interface
        self._since = place.lab.record.now()
        self._connection = place.lab.connection_to(place)
        opened = self._connection.call("open_tap", place=place.name, interface=interface, exclusive=exclusive)
        self._id: int | None = opened["tap"]
        self._addresses: list[str] = opened["addresses"]
        self.mac: str = opened["mac"]
        #: Where a frame goes unless it says otherwise. A segment has no gateway.
        self.gateway_mac: str = opened["gateway_mac"] if interface == "eth0" else "ff:ff:ff:ff:ff:ff"

        self._unclaimed: list[Packet] = []
        #: The frames that follow those. Dissecting takes time, so it waits until one is needed.
        self._unread: deque[dict[str, Any]] = deque()
        self._lost = 0

    def send(self, packet: Packet | bytes) -> Sent:
        """Injects a frame, which this tap does not see."""
        if isinstance(packet, bytes):
            frame = packet
        else:
            from .matching import complete, next_hop

            frame = complete(packet, self.mac, self._mac_of(next_hop(packet)), self._addresses)

        sent = Sent(self._place, frame)
        self._call("write_tap", frame=frame.hex())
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
        self._check_complete()

    def packets(self, pattern: Pattern = None, *, timeout: float = 0.2) -> list[Packet]:
        """Returns the matching packets so far, and those within the time. They remain for expectations."""
        from .matching import matches

        self._unclaimed += self._arrivals(timeout)
        self._check_complete()
        return [packet for packet in self._unclaimed if matches(pattern, packet)]

    def close(self) -> None:
        if self._id is not None:
            self._call("close_tap")
            self._id = None

    def __enter__(self) -> Tap:  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _mac_of(self, address: str | None) -> str:
        """In a segment, a packet goes to the member that has its destination address."""
        if address is not None and self._interface != "eth0":
            for pod in self._place.lab.pods():
                # Not every pod is a member.
                with suppress(LabError), Tap(pod, self._interface) as tap:
                    if address in tap._addresses:
                        return tap.mac
        return self.gateway_mac

    def _claim(self, pattern: Pattern, timeout: float) -> Iterator[Packet]:
        from .matching import matches

        index = 0
        while index < len(self._unclaimed):
            if matches(pattern, self._unclaimed[index]):
                yield self._unclaimed.pop(index)
            else:
                index += 1

        for packet in self._arrivals(timeout):
            if matches(pattern, packet):
                yield packet
            else:
                self._unclaimed.append(packet)

    def _arrivals(self, timeout: float) -> Iterator[Packet]:
        """Yields every further frame that passes within the time, however long that takes."""
        from .matching import dissect

        deadline = time.monotonic() + timeout
        is_late = False
        while self._unread or not is_late:
            if self._unread:
                frame = self._unread.popleft()
                yield dissect(bytes.fromhex(frame["frame"]), frame["time_us"] / 1e6)
                continue

            left = max(deadline - time.monotonic(), 0)
            is_late = left == 0
            read = self._call("read_tap", timeout_us=round(left * 1e6))
            self._unread += read["frames"]
            self._lost += read["lost"]

    def _check_complete(self) -> None:
        if self._lost:
            raise LabError(f"the tap on {self._place} has lost {self._lost} frames, because they were not read in time")

    def _call(self, op: str, **fields: object) -> Any:
        if self._id is None:
            raise LabError(f"the tap on {self._place} is closed: use it inside its `with` block")
        return self._connection.call(op, tap=self._id, **fields)

    def _explain(self, pattern: Pattern, outcome: str) -> str:
        from .matching import differences, nearest

        lines = [f"{self._place} has seen {outcome}, for {pattern!r}"]
        for packet in nearest(pattern, self._unclaimed)[:NEAREST_SHOWN]:
            lines.append(f"  nearest: {packet.summary()}")
            lines += [f"    {difference}" for difference in differences(pattern, packet)]

        for drop in self._place.lab.record.drops(self._since):
            ends = " > ".join(drop["before"] or ["a frame"])
            if drop["dropped"] != "multicast":
                lines.append(f"  dropped on {drop['node']}: {ends}: {drop['dropped']}")

        if self._lost:
            lines.append(f"  the tap has lost {self._lost} frames, because they were not read in time")
        return "\n".join(lines)
