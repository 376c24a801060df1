"""A pod, a node or the external host: its sockets, commands and program."""

from __future__ import annotations

import select
import socket as sockets
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .leftovers import Listener, abort
from .protocol import CommandError, LabError
from .wire import Sent, Tap

if TYPE_CHECKING:
    from scapy.packet import Packet

    from .lab import Lab

#: How long a socket waits, in seconds, unless the test says otherwise.
TIMEOUT = 10.0


@dataclass(frozen=True)
class Place:
    """What it opens or starts ends with the test."""

    lab: Lab = field(repr=False)
    name: str
    addresses: list[str] = field(compare=False)
    #: The node of a pod.
    node: str | None = None
    labels: dict[str, str] = field(default_factory=dict, compare=False, repr=False)

    def __str__(self) -> str:
        return self.name

    @property
    def ip(self) -> str:
        return _of_family(self.addresses, sockets.AF_INET, self.name)

    @property
    def ip6(self) -> str:
        return _of_family(self.addresses, sockets.AF_INET6, self.name)

    def socket(self, family: int = sockets.AF_INET, kind: int = sockets.SOCK_STREAM, proto: int = 0) -> sockets.socket:
        """Opens an ordinary, raw or packet socket in this place."""
        opened = self.lab.connection.request("socket", place=self.name, domain=family, type=kind, protocol=proto).socket
        assert opened is not None
        opened.settimeout(TIMEOUT)
        self.lab.resources.callback(abort, opened)
        return opened

    def connect(
        self, target: Place | str, port: int, kind: int = sockets.SOCK_STREAM, *, timeout: float = TIMEOUT
    ) -> sockets.socket:
        """Connects to a place, a Service or an address."""
        address = self.lab.resolve(target)[0]
        client = self.socket(_family_of(address), kind)
        client.settimeout(timeout)
        client.connect((address, port))
        return client

    def listen(self, port: int, kind: int = sockets.SOCK_STREAM) -> sockets.socket:
        """Returns a TCP listener or a bound UDP socket, for all of its addresses."""
        server = self.socket(_family_of(self.addresses[-1]), kind)
        server.setsockopt(sockets.SOL_SOCKET, sockets.SO_REUSEADDR, 1)
        server.bind(("", port))
        if kind != sockets.SOCK_STREAM:
            return server

        server.listen()
        return Listener(server, self.lab.resources)

    def forward(self, port: int) -> str:
        """Returns a local `HOST:PORT` that leads to this TCP port. No fault affects it."""
        return str(self.lab.connection.call("forward", place=self.name, port=port))

    def tap(self, interface: str = "eth0", *, exclusive: bool = False) -> Tap:
        """Watches the frames of both directions from now on.

        With `exclusive`, the kernel here sends nothing meanwhile, so that the test can play its part.
        """
        return self.lab.resources.enter_context(Tap(self, interface, exclusive=exclusive))

    def send(self, packet: Packet | bytes, interface: str = "eth0") -> Sent:
        """Injects a frame or a scapy packet. The source and the Ethernet header are filled in if they are unset."""
        with Tap(self, interface) as tap:
            return tap.send(packet)

    def throughput(self, target: Place, seconds: float = 2) -> float:
        """Sends a TCP stream for that long, and returns the bits per second that have arrived."""
        with target.listen(0) as listener, self.connect(target, listener.getsockname()[1]) as client:
            server, _ = listener.accept()
            client.setblocking(False)
            received = 0
            chunk = bytes(1 << 17)

            deadline = time.monotonic() + seconds
            while (left := deadline - time.monotonic()) > 0:
                readable, writable, _ = select.select([server], [client], [], left)
                if readable:
                    received += len(server.recv(len(chunk)))
                if writable:
                    client.send(chunk)

            abort(client)
            abort(server)
        return received * 8 / seconds

    def run(self, *command: object, timeout: float = 60, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command here, and returns its output."""
        words = [str(word) for word in command]
        ended = self.lab.run_in(self, words, timeout)
        if check and ended.returncode != 0:
            output = ended.stdout + ended.stderr
            raise CommandError(f"`{' '.join(words)}` in {self} has exit code {ended.returncode}:\n{output}")
        return ended

    def popen(self, *command: object, **options: Any) -> subprocess.Popen[Any]:
        """Starts a command here, with the options of `subprocess.Popen`."""
        return self.lab.popen_in(self, [str(word) for word in command], **options)

    def kill(self) -> None:
        """Kills all processes of a pod, or the daemon of a node."""
        self._control("kill")

    def stop(self) -> None:
        """The same with SIGTERM."""
        self._control("stop")

    def start(self) -> None:
        """Starts it again with the same address and data, and waits until it is ready."""
        self._control("start")

    def pause(self) -> None:
        """Freezes the processes of a pod."""
        self._control("pause")

    def resume(self) -> None:
        self._control("resume")

    @property
    def state(self) -> str | None:
        """Whether a pod's program is "running", "paused" or "exited"."""
        programs: dict[str, str] = self.lab.show()["programs"]
        return programs.get(self.name)

    @property
    def data_dir(self) -> Path:
        """What a pod's program has as `$WEFT_DATA`."""
        return self.lab.dir / "programs" / f"{self.name}.data"

    def logs(self) -> str:
        """Returns the output of a pod's program."""
        file = self.lab.dir / "programs" / f"{self.name}.log"
        if not file.exists():
            raise LabError(f"{self} has no program; `lab.save()` keeps the logs of the daemons")
        return file.read_text(errors="replace")

    def _control(self, action: str) -> None:
        self.lab.connection.call("control", place=self.name, action=action)


def _family_of(address: str) -> int:
    return sockets.AF_INET6 if ":" in address else sockets.AF_INET


def _of_family(addresses: list[str], family: int, name: str) -> str:
    for address in addresses:
        if _family_of(address) == family:
            return address
    raise LabError(f"{name} has only the addresses {', '.join(addresses)}")
