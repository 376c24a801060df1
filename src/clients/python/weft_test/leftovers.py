"""Ending what a test has left, so that it cannot reach the next test."""

from __future__ import annotations

import os
import signal
import socket
import struct
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

#: The environment variable by which the descendants of a command are found, even after its end.
COMMAND_MARK = "WEFT_TEST_COMMAND"


def abort(opened: socket.socket) -> None:
    """Closes a socket, and discards the data that TCP would go on retransmitting."""
    if opened.fileno() != -1:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if opened.type != socket.SOCK_STREAM or isinstance(opened, Listener):
            _wake_threads(opened)
    opened.close()


def _wake_threads(opened: socket.socket) -> None:
    """A thread that waits for a socket would keep it open, and thus its port."""
    # This reports that a socket is not connected, but has its effect.
    with suppress(OSError):
        opened.shutdown(socket.SHUT_RD)


class Listener(socket.socket):
    """A listening socket whose connections are aborted with it."""

    def __init__(self, listening: socket.socket, resources: ExitStack) -> None:
        timeout = listening.gettimeout()
        super().__init__(fileno=listening.detach())
        self.settimeout(timeout)

        self._resources = resources
        resources.callback(abort, self)

    def accept(self) -> tuple[socket.socket, Any]:
        connection, client = super().accept()
        connection.settimeout(self.gettimeout() or None)
        self._resources.callback(abort, connection)
        return connection, client


def kill_marked(mark: str) -> None:
    """Kills the processes that have this `COMMAND_MARK`, and those that they start meanwhile."""
    killed: set[int] = set()
    while found := _marked(mark) - killed:
        for pid in found:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        killed |= found


def _marked(mark: str) -> set[int]:
    entry = f"{COMMAND_MARK}={mark}".encode()
    found = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        # The process has ended, or is another user's.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            if entry in Path("/proc", pid, "environ").read_bytes().split(b"\0"):
                found.add(int(pid))
    return found
