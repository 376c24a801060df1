"""The connection to `weft lab serve`."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import threading
import time
from typing import Any, NamedTuple

PROTOCOL = 1


class LabError(Exception):
    """The lab has refused a request, or has ended."""


class CommandError(LabError):
    """A command in a place has failed."""


class Response(NamedTuple):
    value: Any
    socket: socket.socket | None


def now_us() -> int:
    """Returns the time as the protocol has it."""
    return time.time_ns() // 1000


def find_weft() -> str:
    program = shutil.which(os.environ.get("WEFT", "weft"))
    if program is None:
        raise LabError("`weft` was not found: install it, or set WEFT to its path")
    return os.path.abspath(program)


class Connection:
    """Starts a server with `command`. It ends when the connection closes, however this process ends."""

    def __init__(self, command: list[str]) -> None:
        self._lock = threading.Lock()
        self._unanswered = 1
        self._received = bytearray()
        self._fds: list[int] = []
        self._socket, theirs = socket.socketpair()
        with theirs:
            # In a session of its own, Ctrl-C does not interrupt its cleanup.
            self._server = subprocess.Popen(
                command, stdin=theirs.fileno(), stdout=theirs.fileno(), start_new_session=True
            )

        try:
            self.greeting: dict[str, Any] = self._receive().value
            if self.greeting["protocol"] != PROTOCOL:
                raise LabError(f"`weft` has protocol {self.greeting['protocol']}, not {PROTOCOL}: upgrade weft-test")
        except BaseException:
            self._socket.close()
            self._server.wait()
            raise

    def call(self, op: str, **fields: object) -> Any:
        return self.request(op, **fields).value

    def request(self, op: str, **fields: object) -> Response:
        line = json.dumps({"op": op, **fields}) + "\n"
        with self._lock:
            # A test's time-out may have interrupted the wait for an earlier response.
            while self._unanswered:
                late = self._read_line()
                if late.socket is not None:
                    late.socket.close()

            try:
                self._socket.sendall(line.encode())
            except OSError as error:
                raise LabError(f"the lab has ended: {error}") from error
            self._unanswered = 1
            return self._receive()

    def close(self) -> None:
        if self._socket.fileno() != -1:
            # A forked child may still have the socket.
            self._socket.shutdown(socket.SHUT_WR)
        code = self._server.wait()
        self._socket.close()
        if code != 0:
            raise LabError("the lab was not removed cleanly: see the messages of `weft`")

    def _receive(self) -> Response:
        response = self._read_line()
        if "error" in response.value:
            raise LabError(response.value["error"])
        return Response(response.value["ok"], response.socket)

    def _read_line(self) -> Response:
        while not self._received.endswith(b"\n"):
            data, fds, _, _ = socket.recv_fds(self._socket, 1 << 16, 1)
            if not data:
                raise LabError("`weft lab serve` has ended: see its messages. It needs Weft 0.1.3 or later")
            self._received += data
            self._fds += fds

        value = json.loads(self._received)
        passed = socket.socket(fileno=self._fds.pop()) if self._fds else None
        if passed is not None:
            passed.set_inheritable(False)

        self._received.clear()
        self._unanswered = 0
        return Response(value, passed)
