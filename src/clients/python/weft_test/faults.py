"""The handle of a fault."""

from __future__ import annotations

from typing import Any

from .protocol import Connection, LabError


class Faults:
    """The last counters of the faults that have ended."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.ended: dict[int, dict[str, int]] = {}

    def note_ended(self, statuses: list[dict[str, Any]]) -> None:
        self.ended.update((status["id"], status["counters"]) for status in statuses)

    def counters(self, number: int) -> dict[str, int]:
        if number in self.ended:
            return self.ended[number]

        for status in self.connection.call("faults"):
            if status["id"] == number:
                return dict(status["counters"])
        raise LabError(f"a reset or a command has ended fault {number}")


class Fault:
    """A fault that lasts until `end`, the end of a `with` block, `Lab.heal` or the end of the test."""

    def __init__(self, faults: Faults, ids: list[int]) -> None:
        self._faults = faults
        #: The lab's faults that it consists of.
        self.ids = ids
        for number in ids:
            # A cluster whose daemons have all restarted may use an ID again.
            faults.ended.pop(number, None)

    def end(self) -> None:
        """Ends the fault. The packets that it has delayed or held still arrive."""
        for number in self.ids:
            self._faults.note_ended(self._faults.connection.call("end_fault", id=number))

    release = end

    @property
    def counters(self) -> dict[str, int]:
        """The packets that it has matched, dropped, delayed, held, duplicated, corrupted and reset."""
        parts = [self._faults.counters(number) for number in self.ids]
        return {name: sum(part[name] for part in parts) for name in parts[0]}

    @property
    def matched(self) -> int:
        return self.counters["matched"]

    @property
    def dropped(self) -> int:
        return self.counters["dropped"]

    @property
    def held(self) -> int:
        return self.counters["held"]

    def __enter__(self) -> Fault:  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        self.end()
