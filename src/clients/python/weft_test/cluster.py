"""A cluster of real or virtual machines, which is reached through ssh."""

from __future__ import annotations

import base64
import json
import os
import shlex
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .lab import Lab
from .place import Place
from .protocol import Connection, LabError
from .record import Moment, Record

#: The remote shell's command. sudo may not search the tarball's directory.
SERVE = '$([ "$(id -u)" = 0 ] || echo sudo) env PATH="$PATH:/usr/local/bin" weft lab --machines serve'


class NodeRecords(Record):
    def __init__(self, connections: dict[str, Connection]) -> None:
        self._connections = connections

    def now(self) -> Moment:
        return {connection: connection.call("now") for connection in self._connections.values()}


class Cluster(Lab):
    """The cluster of the host `node`. The command `ssh` must also accept the name of each other node.

    It has the faults, taps and `run` of a lab. Its faults end when this process does.
    """

    def __init__(self, node: str, ssh: str = "ssh") -> None:
        def connect(host: str) -> Connection:
            connection = Connection([*shlex.split(ssh), host, SERVE])
            opened.callback(connection.close)
            return connection

        with ExitStack() as opened:
            first = connect(node)
            self._nodes = {first.greeting["node"]: first}
            for other in first.call("show")["nodes"]:
                if other["name"] not in self._nodes:
                    self._nodes[other["name"]] = connect(other["name"])

            self._begin(first, NodeRecords(self._nodes))
            self._opened = opened.pop_all()

    def connection_to(self, place: Place) -> Connection:
        node = place.node or place.name
        if node not in self._nodes:
            raise LabError(f"{place} is not on one of the nodes {', '.join(self._nodes)}")
        return self._nodes[node]

    def run_in(self, place: Place, command: Sequence[str], timeout: float) -> subprocess.CompletedProcess[str]:
        connection = self.connection_to(place)
        ended = connection.call("run", place=place.name, command=command, timeout_us=round(timeout * 1e6))
        return subprocess.CompletedProcess(command, ended["exit_code"], ended["stdout"], ended["stderr"])

    def popen_in(self, place: Place, command: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        raise LabError("`popen` is available only in a lab of namespaces: use `run`")

    def reset(self) -> None:
        """Closes the taps of a test, and ends its faults."""
        self.resources.close()
        for connection in self._nodes.values():
            connection.call("reset")

    def save(self, directory: str | os.PathLike[str] | None = None) -> Path:
        """Keeps each node's status, and its packets since the last reset. Returns where."""
        path = Path(directory or tempfile.mkdtemp(prefix="weft-")).absolute()
        path.mkdir(mode=0o700, parents=True, exist_ok=True)

        for node, connection in self._nodes.items():
            evidence = connection.call("evidence")
            name = node.replace("/", "_")
            (path / f"{name}.pcapng").write_bytes(base64.b64decode(evidence.pop("packets")))
            for kind, value in evidence.items():
                (path / f"{name}.{kind}.json").write_text(json.dumps(value, indent=2))
        return path

    def close(self) -> None:
        """Ends the faults that this object has added."""
        with self._opened:
            self.resources.close()

    def _world(self) -> Place:
        return Place(self, "world", [])
