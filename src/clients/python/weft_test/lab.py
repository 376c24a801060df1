"""A lab, its places and its faults."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar, Union
from uuid import uuid4

from .faults import Fault, Faults
from .leftovers import COMMAND_MARK, kill_marked
from .place import Place
from .protocol import CommandError, Connection, LabError, find_weft
from .record import Record

T = TypeVar("T")

#: One or more pods, nodes or sites, or `world`. `None` is every other place.
Places = Union[Place, str, Iterable[Union[Place, str]], None]

OTHERS = "*"
OTHERS_IN_CLUSTER = "*-world"


class Lab:
    """A running lab. `Lab("lab.toml")` creates one, and `Lab()` uses that of `weft lab run`."""

    def __init__(self, file: str | os.PathLike[str] | None = None) -> None:
        self.weft = find_weft()
        arguments = [] if file is None else ["--file", os.fspath(file)]
        connection = Connection([self.weft, "lab", "serve", *arguments])
        self.name: str = connection.greeting["lab"]
        self.dir = Path(connection.greeting["dir"])
        self._begin(connection, Record(connection))

    def _begin(self, connection: Connection, record: Record) -> None:
        self.connection = connection
        self.record = record
        #: Closes the sockets, taps and processes of a test.
        self.resources = ExitStack()
        self._faults = Faults(connection)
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
        refuse: bool = False,
        first: int | None = None,
        seed: int = 0,
    ) -> Fault:
        """Adds a fault for the packets from `source` to `target` that match `only`, such as "tcp port 80".

        Probabilities are from 0 to 1, times in seconds, and the rate in bits per second.
        """
        for name, value in {"delay": delay, "jitter": jitter, "rate": rate or 0}.items():
            if not isinstance(value, (int, float)) or value < 0:
                raise LabError(f"{name} is {value!r}: expected a number of {'bit/s' if name == 'rate' else 'seconds'}")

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
            "refuse": refuse,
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

    def refuse(self, clients: Places, servers: Places, *, port: int) -> Fault:
        """Refuses new TCP connections, and resets an open one at its next segment. The servers keep running."""
        requests = self.impair(clients, servers, f"tcp dst port {port}", reset=True)
        answers = self.impair(servers, clients, f"tcp src port {port}", reset=True, refuse=True)
        return Fault(self._faults, requests.ids + answers.ids)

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

        An `OSError`, a failed command or a failed assertion counts as not yet.
        """
        __tracebackhide__ = True
        deadline = time.monotonic() + timeout
        while True:
            try:
                value = check()
                if value:
                    return value
                failure: Exception = AssertionError(f"it returned {value!r}")
            except (OSError, CommandError, subprocess.TimeoutExpired, AssertionError) as error:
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

    def connection_to(self, place: Place) -> Connection:
        """Returns the server that has the namespace of `place`."""
        return self.connection

    def run_in(self, place: Place, command: Sequence[str], timeout: float) -> subprocess.CompletedProcess[str]:
        """Implements `Place.run`."""
        process = self.popen_in(place, command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, errors="replace")
        try:
            stdout, stderr = process.communicate(timeout=timeout)
        finally:
            process.kill()
        return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)

    def popen_in(self, place: Place, command: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Implements `Place.popen`."""
        mark = uuid4().hex
        environment = {**options.pop("env", os.environ), "WEFT_LAB_DIR": str(self.dir.parent), COMMAND_MARK: mark}
        arguments = [self.weft, "lab", "exec", "--lab", self.name, place.name, "--", *command]
        process = self.resources.enter_context(subprocess.Popen(arguments, env=environment, **options))
        self.resources.callback(kill_marked, mark)
        self.resources.callback(process.kill)
        return process

    def _world(self) -> Place:
        return Place(self, "world", self.resolve("world"))

    def _add(self, **fault: object) -> Fault:
        return Fault(self._faults, [self.connection.call("add_fault", fault=fault)])

    def _read_places(self) -> None:
        places = [self._world()]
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
