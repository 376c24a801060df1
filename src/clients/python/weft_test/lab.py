"""A lab, its places and its faults."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar, Union

from .faults import Fault, Faults
from .place import Place
from .protocol import Connection, LabError, find_weft

T = TypeVar("T")

#: One or more pods, nodes or sites, or `world`. `None` is every other place.
Places = Union[Place, str, Iterable[Union[Place, str]], None]

OTHERS = "*"
OTHERS_IN_CLUSTER = "*-world"


class Lab:
    """A running lab. `Lab("lab.toml")` creates one, and `Lab()` uses that of `weft lab run`."""

    def __init__(self, file: str | os.PathLike[str] | None = None) -> None:
        self.weft = find_weft()
        arguments = [] if file is None else ["--file", os.fspath(file), "--faults", "workloads"]
        self.connection = Connection(self.weft, arguments)
        self.name: str = self.connection.greeting["lab"]
        self.dir = Path(self.connection.greeting["dir"])
        #: Closes the sockets, taps and processes of a test.
        self.resources = ExitStack()
        self._faults = Faults(self.connection)
        self._places: dict[str, Place] = {}
        self._read_places()

    def __getitem__(self, name: str) -> Place:
        """Returns a pod, a node or `world`."""
        if name not in self._places:
            self._read_places()
        if name not in self._places:
            raise LabError(f"the lab has no {name!r}; available: {', '.join(self._places)}")
        return self._places[name]

    def pods(self, **labels: str) -> list[Place]:
        """Returns the pods that have these labels."""
        self._read_places()
        pods = [place for place in self._places.values() if place.node is not None]
        return [pod for pod in pods if labels.items() <= pod.labels.items()]

    def resolve(self, name: Place | str) -> list[str]:
        """Returns the addresses of a pod, a node, `world` or a Service."""
        return list(self.connection.call("resolve", name=str(name)))

    def show(self) -> dict[str, Any]:
        """Returns what `weft lab show -o json` prints."""
        return dict(self.connection.call("show"))

    def impair(
        self,
        source: Places = None,
        target: Places = None,
        only: str = "",
        *,
        both_ways: bool = False,
        loss: float = 0,
        duplicate: float = 0,
        reorder: float = 0,
        corrupt: float = 0,
        delay: float = 0,
        jitter: float = 0,
        rate: float | None = None,
        hold: bool = False,
        reset: bool = False,
        first: int | None = None,
        seed: int = 0,
    ) -> Fault:
        """Adds a fault for the packets from `source` to `target` that match `only`, such as "tcp port 80".

        Probabilities are from 0 to 1, times in seconds, and the rate in bits per second.
        """
        effect = {
            "loss": loss,
            "duplicate": duplicate,
            "reorder": reorder,
            "corrupt": corrupt,
            "delay_us": round(delay * 1e6),
            "jitter_us": round(jitter * 1e6),
            "rate_bps": None if rate is None else round(rate),
            "hold": hold,
            "reset": reset,
            "first": first,
            "seed": seed,
        }
        groups = [] if source is None and target is None else [_names(source), _names(target)]
        return self._add(groups=groups, one_way=bool(groups) and not both_ways, only=only, effect=effect)

    def drop(self, source: Places, target: Places, only: str = "", *, first: int | None = None) -> Fault:
        """Drops the packets of one direction, or only the `first` ones."""
        return self.impair(source, target, only, loss=1, first=first)

    def hold(self, source: Places, target: Places, only: str = "") -> Fault:
        """Keeps the packets of one direction until `release`."""
        return self.impair(source, target, only, hold=True)

    def isolate(self, places: Places, only: str = "", *, port: int | None = None) -> Fault:
        """Drops the packets between `places` and all others."""
        only = only if port is None else f"{only} port {port}".strip()
        return self.impair(places, None, only, both_ways=True, loss=1)

    def partition(self, *groups: Places) -> Fault:
        """Drops the packets between the groups. The other pods and nodes form one more group."""
        return self._add(groups=[*map(_names, groups), [OTHERS_IN_CLUSTER]], effect={"loss": 1})

    def heal(self) -> None:
        """Ends all faults, and returns when traffic flows."""
        self._faults.note_ended(self.connection.call("heal"))

    def eventually(self, check: Callable[[], T | None], timeout: float = 30) -> T:
        """Calls `check` until it returns a true value, which is the result.

        An `OSError` or a failed assertion counts as not yet.
        """
        __tracebackhide__ = True
        deadline = time.monotonic() + timeout
        while True:
            try:
                value = check()
                if value:
                    return value
                failure: Exception = AssertionError(f"it returned {value!r}")
            except (OSError, AssertionError) as error:
                failure = error

            if time.monotonic() > deadline:
                raise AssertionError(f"not within {timeout} s: {failure}") from failure
            time.sleep(0.02)

    def reset(self) -> None:
        """Closes what a test has opened, ends its faults, and starts the programs and daemons that it has ended."""
        self.resources.close()
        self.connection.call("reset")

    def save(self, directory: str | os.PathLike[str] | None = None) -> Path:
        """Keeps the logs, the status and the packets since the last reset, and returns where."""
        return Path(self.connection.call("save", dir=directory and os.path.abspath(directory)))

    def close(self) -> None:
        """Removes the lab, if this object has created it."""
        try:
            self.resources.close()
        finally:
            self.connection.close()

    def __enter__(self) -> Lab:  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _add(self, **fault: object) -> Fault:
        return Fault(self._faults, self.connection.call("add_fault", fault=fault))

    def _read_places(self) -> None:
        places = [Place(self, "world", self.resolve("world"))]
        for node in self.show()["nodes"]:
            places.append(Place(self, node["name"], [node["underlay"]]))
            places += [Place(self, pod["name"], pod["addresses"], node["name"], pod["labels"]) for pod in node["pods"]]
        self._places = {place.name: place for place in places}


def _names(places: Places) -> list[str]:
    if places is None:
        return [OTHERS]
    if isinstance(places, (Place, str)):
        return [str(places)]
    return [str(place) for place in places]
