"""What the nodes have recorded of the packets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from .protocol import Connection, now_us

if TYPE_CHECKING:
    from .place import Place

#: A time by the clock of each server.
Moment = dict[Connection, int]

Step = dict[str, Any]


class Record:
    """The record of a lab, whose one server has all nodes and this machine's clock."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def now(self) -> Moment:
        return {self._connection: now_us()}

    def way(self, sender: Place, frame: bytes, since: Moment) -> list[Step]:
        connection = sender.lab.connection_to(sender)
        way: list[Step] = connection.call("fate", frame=frame.hex(), since_us=since[connection])

        # On machines, each server knows only its own part.
        while (way[-1]["to"] or "").startswith("node "):
            connection = sender.lab.connection_to(sender.lab[way[-1]["to"].removeprefix("node ")])
            way += connection.call("fate", frame=frame.hex(), since_us=since[connection], after=way.pop())
        return way

    def drops(self, since: Moment) -> list[Step]:
        return [drop for connection, time_us in since.items() for drop in connection.call("drops", since_us=time_us)]
