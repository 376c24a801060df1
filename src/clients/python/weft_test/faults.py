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


class Fault:
    """A fault that lasts until `end`, the end of a `with` block, `Lab.heal` or the end of the test."""

    def __init__(self, faults: Faults, number: int) -> None:
        self._faults = faults
        self.id = number
        # A cluster whose daemons have all restarted may use an ID again.
        faults.ended.pop(number, None)

    def end(self) -> None:
        """Ends the fault. The packets that it has delayed or held still arrive."""
        self._faults.note_ended(self._faults.connection.call("end_fault", id=self.id))

    release = end

    @property
    def counters(self) -> dict[str, int]:
        """The packets that it has matched, dropped, delayed, held, duplicated, corrupted and reset."""
        if self.id in self._faults.ended:
            return self._faults.ended[self.id]

        for status in self._faults.connection.call("faults"):
            if status["id"] == self.id:
                return dict(status["counters"])
        raise LabError(f"a reset or a command has ended fault {self.id}")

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
