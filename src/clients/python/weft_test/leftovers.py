"""Ending what a test has left, so that it cannot reach the next test."""

from __future__ import annotations

import os
import signal
import socket
import struct
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

#: The environment variable by which the descendants of a command are found, even after its end.
COMMAND_MARK = "WEFT_TEST_COMMAND"

#: Limits for reading a process's environment, in bytes and seconds.
_ENVIRONMENT_MAX = 2 << 20
_EXEC_TIME_MAX = 5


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
    entry = f"{COMMAND_MARK}={mark}".encode()
    seen: set[str] = set()
    while new := set(filter(str.isdigit, os.listdir("/proc"))) - seen:
        for pid in new:
            # The process has ended, or is another user's.
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                if entry in _environment(pid).split(b"\0"):
                    os.kill(int(pid), signal.SIGKILL)
        seen |= new


def _environment(pid: str) -> bytes:
    """A process in `execve` briefly shows no environment, and one that was read in parts could be cut short."""
    deadline = time.monotonic() + _EXEC_TIME_MAX
    while True:
        with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
            environment = file.read(_ENVIRONMENT_MAX)
        if environment or _has_no_environment(pid) or time.monotonic() > deadline:
            return environment
        time.sleep(0.001)


def _has_no_environment(pid: str) -> bool:
    # The fields are numbered as in proc_pid_stat(5).
    after_name = Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2]
    fields = dict(enumerate(after_name.split(), start=3))

    has_no_memory = fields[23] == b"0"
    is_loaded = fields[26] != b"0"
    return has_no_memory or (is_loaded and fields[50] == fields[51])
