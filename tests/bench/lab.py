#!/usr/bin/python3
"""Times a lab of three nodes and six pods, beside Mininet with three bridges and six hosts.

Usage: tests/bench/lab.py WEFT_BINARY [ROUNDS]
"""

import os
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[2] / "src/clients/python"))

from mininet.log import setLogLevel
from mininet.net import Mininet
from mininet.nodelib import LinuxBridge
from weft_test import Lab

NODES = 3
PODS_PER_NODE = 2
PORT = 7000
DELAY = 0.001
ROUND_TRIPS = 200

#: Tells the script that it has a network namespace of its own.
IS_CONFINED = "WEFT_BENCH_CONFINED"


class Times:
    """The measurements of one tool, in seconds."""

    def __init__(self) -> None:
        self.samples: dict[str, list[float]] = defaultdict(list)

    @contextmanager
    def measure(self, name: str) -> Iterator[None]:
        start = time.perf_counter()
        yield
        self.samples[name].append(time.perf_counter() - start)

    def cell(self, name: str) -> str:
        samples = self.samples.get(name)
        return f"{median(samples) * 1000:.2f} ms" if samples else ""


def lab_file() -> str:
    lines = [f"nodes = {NODES}", "[pods]"]
    for node in range(1, NODES + 1):
        lines += [f'pod{node}-{pod} = {{ node = "n{node}" }}' for pod in range(1, PODS_PER_NODE + 1)]
    return "\n".join(lines)


def run_weft(times: Times, file: Path) -> None:
    with times.measure("Start"):
        lab = Lab(file)

    try:
        source = lab["pod1-1"]
        target = lab[f"pod{NODES}-1"]
        server = target.listen(PORT, socket.SOCK_DGRAM)
        client = source.connect(target, PORT, socket.SOCK_DGRAM)
        with times.measure("First round trip"):
            round_trip(client, server)

        with times.measure("Add a fault"):
            lab.drop(source, target)
        with times.measure("Heal"):
            lab.heal()

        before = median(round_trip(client, server) for _ in range(ROUND_TRIPS))
        lab.impair(source, target, delay=DELAY)
        after = median(round_trip(client, server) for _ in range(ROUND_TRIPS))
        times.samples["A delay of 1 ms"].append(after - before)

        with times.measure("Reset"):
            lab.reset()
    finally:
        with times.measure("Remove"):
            lab.close()


def round_trip(client: socket.socket, server: socket.socket) -> float:
    start = time.perf_counter()
    client.send(b"x")
    server.sendto(*server.recvfrom(1))
    client.recv(1)
    return time.perf_counter() - start


def run_mininet(times: Times) -> None:
    # Its initialization raises limits of the whole machine.
    Mininet.inited = True
    setLogLevel("error")

    with times.measure("Start"):
        net = Mininet(switch=LinuxBridge, controller=None)
        underlay = net.addSwitch("s0")
        for node in range(1, NODES + 1):
            bridge = net.addSwitch(f"s{node}")
            net.addLink(underlay, bridge)
            for pod in range(1, PODS_PER_NODE + 1):
                net.addLink(bridge, net.addHost(f"n{node}p{pod}"))
        net.start()

    try:
        if net.ping([net.hosts[0], net.hosts[-1]], timeout="5") != 0:
            sys.exit("Mininet's hosts do not reach each other")

        with times.measure("Add a fault"):
            net.configLinkStatus("s0", "s1", "down")
        with times.measure("Heal"):
            net.configLinkStatus("s0", "s1", "up")
    finally:
        with times.measure("Remove"):
            net.stop()


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    if IS_CONFINED not in os.environ:
        command = ["unshare", "--net", sys.executable, *sys.argv]
        sys.exit(subprocess.call(command, env=os.environ | {IS_CONFINED: "1"}))

    os.environ["WEFT"] = os.path.abspath(sys.argv[1])
    rounds = int(sys.argv[2]) if len(sys.argv) == 3 else 9
    weft = Times()
    mininet = Times()

    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "lab.toml")
        file.write_text(lab_file())
        turns: list[Callable[[], None]] = [lambda: run_weft(weft, file), lambda: run_mininet(mininet)]
        for _ in range(rounds):
            for turn in turns:
                turn()
            turns.reverse()

    print(f"| Median of {rounds} rounds | Weft | Mininet |\n|---|---|---|")
    for name in weft.samples:
        print(f"| {name} | {weft.cell(name)} | {mininet.cell(name)} |")


if __name__ == "__main__":
    main()
