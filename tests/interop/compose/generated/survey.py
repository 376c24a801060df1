"""Compares the containers on Weft with those on Docker's bridges, and prints the differences.

`survey.py new` compares the names and what new connections reach. `survey.py open` then checks that each
of those connections that still works on the bridges also works on Weft. `WORLD/HOST.json` has the
output of `docker inspect`.
"""

import json
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from itertools import permutations
from pathlib import Path

OUTSIDE = "192.168.77.254"
OUTSIDE_IPV6 = "2001:db8::fe"
OUTSIDE_NAT64 = "64:ff9b::fe"
IS_DUAL_STACK = Path("dual-stack").exists()
HAS_PODMAN = Path("podman").exists()


@dataclass
class Container:
    name: str
    host: str
    # Its address in each network, as the other members see it.
    addresses: dict
    # Those that a program has added.
    added: list
    port: int
    # Whether it or its twin runs in podman.
    is_podman: bool
    has_search_domain: bool

    def is_internal(self):
        return all("internal" in network for network in self.addresses)


def host_address(host):
    return f"192.168.77.{host[1:]}"


def host_address_ipv6(host):
    return f"2001:db8::{host[1:]}"


class World:
    def __init__(self, name):
        self.name = name
        self.containers = []
        self.names = ["pool"]

        for path in sorted(Path(name).glob("*.json")):
            for details in json.loads(path.read_text()):
                self.add(path.stem, details)

    def add(self, host, details):
        name = details["Name"].lstrip("/")
        self.names.append(name)
        if not details["State"]["Running"]:
            return

        [own] = self.ask(name, [["addresses"]])
        addresses = {}
        for network, endpoint in details["NetworkSettings"]["Networks"].items():
            in_subnet = (ip for ip in own if ip.startswith(f"10.77.{network[-1]}."))
            addresses[network] = next(in_subnet, endpoint["IPAddress"])
            self.names.append(f"{name}.{network}")

            for ip in own:
                if ip_address(ip) in ip_network(f"fd77:{network[-1]}::/64"):
                    addresses[f"{network} over IPv6"] = ip

        added = [ip for ip in own if ip.startswith("10.77.") and ip not in addresses.values()]
        is_podman = HAS_PODMAN and details["Config"]["Labels"]["host"] == "n2"
        port = 8000 + int(name[1:])
        has_search_domain = bool(details["HostConfig"]["DnsSearch"])
        container = Container(name, host, addresses, added, port, is_podman, has_search_domain)
        self.containers.append(container)

    def ask(self, peer, requests):
        directory = "." if peer == "outside" else self.name
        with socket.socket(socket.AF_UNIX) as control:
            control.connect(f"{directory}/{peer}")
            control.sendall(json.dumps(requests).encode() + b"\n")
            return json.load(control.makefile())

    def describe(self, address):
        for container in self.containers:
            for network, own in container.addresses.items():
                if own == address:
                    return f"{container.name} in {network}"

        names = [container.host for container in self.containers]
        hosts = [*map(host_address, names), *map(host_address_ipv6, names)]
        return "a host" if address in hosts else address

    def probes(self):
        """Returns the probes by their label."""
        probes = {}

        def add(client, target, address, port, protocols=("tcp", "udp"), sees_client=True):
            is_host = client.startswith("n")
            for protocol in protocols:
                label = f"{'its host' if is_host else client} to {target} by {protocol}"
                request = [protocol, f"{self.name}: {label}", address, port]
                probes[label] = Probe(client, request, sees_client)

        for server in self.containers:
            host = host_address(server.host)
            published = f"the port of {server.name}"
            add("outside", published, host, server.port)
            add(server.host, published, host, server.port, sees_client=False)
            add(server.host, f"{published} on lo", "127.0.0.1", server.port, sees_client=False)

            for network, address in server.addresses.items():
                target = f"{server.name} in {network}"
                add(server.host, target, address, 7, sees_client=False)
                for client in self.containers:
                    add(client.name, target, address, 7)

                if address.startswith("10.77."):
                    gateway = address.rpartition(".")[0] + ".1"
                    add(server.name, f"the gateway of {network}", gateway, 7, ["tcp"])

            for address in server.added:
                add(server.host, address, address, 7, ["tcp"], sees_client=False)
                for client in self.containers:
                    if client is not server:
                        add(client.name, address, address, 7, ["tcp"])

            # Docker's versions disagree on whether an internal network reaches the host's ports. On a
            # bridge, the server sees the gateway, and the host answers UDP from the wrong address.
            for client in self.containers:
                if not client.is_internal():
                    add(client.name, published, host, server.port, ["tcp"], sees_client=False)

            add(server.name, "outside", OUTSIDE, 7)

            if IS_DUAL_STACK:
                # Docker's proxy hides the client.
                address = host_address_ipv6(server.host)
                add("outside", f"{published} over IPv6", address, server.port, sees_client=False)
                add(server.name, "outside over IPv6", OUTSIDE_IPV6, 7)
                add(server.name, "outside through NAT64", OUTSIDE_NAT64, 7, sees_client=False)

            # Docker 20.10 publishes ports on an internal network after the last other one is removed.
            if self.name == "bridge" and server.is_internal():
                probes = {label: it for label, it in probes.items() if published not in label}
        return probes

    def run(self, probes):
        """Returns the result of each probe that has one."""

        def of_client(client):
            own = {label: probe for label, probe in probes.items() if probe.client == client}
            return zip(own, self.ask(client, [probe.request for probe in own.values()]))

        clients = {probe.client for probe in probes.values()}
        with ThreadPoolExecutor(len(clients) + 1) as pool:
            results = list(pool.map(of_client, clients))
        return {label: result for pairs in results for label, result in pairs if result}

    def survey(self):
        probes = self.probes()
        lines = set()
        for label, (server, client) in self.run(probes).items():
            source = f" for {self.describe(client)}" if probes[label].sees_client else ""
            name = "a host" if server.startswith("n") else server
            lines.add(f"{label}: {name}{source}")

        lookups = {}
        for client in self.containers:
            # podman writes a container's own name into /etc/hosts.
            for name in set(self.names) - ({client.name} if client.is_podman else set()):
                lookups[f"{client.name} resolves {name}"] = Probe(client.name, ["resolve", name])

            # Docker's versions disagree on whether an internal network has external names. With a search
            # domain, version 20.10 does not reach a name server on the host's loopback address.
            if not client.is_internal() and not client.has_search_domain:
                request = ["resolve", "outside.example"]
                lookups[f"{client.name} resolves an external name"] = Probe(client.name, request)
        for label, addresses in self.run(lookups).items():
            lines.add(f"{label}: {sorted(map(self.describe, addresses))}")

        own_names = {client.name: Probe(client.name, ["has_ipv6_name"]) for client in self.containers}
        lines.update(f"the own name of {name} has IPv6" for name in self.run(own_names))

        # podman's name server omits the network.
        of_podman = {client.name for client in self.containers if client.is_podman}
        for label, name in self.run(self.reversals()).items():
            is_shorter = self.name == "bridge" and label.split()[0] in of_podman
            lines.add(f"{label}: {name.split('.')[0] if is_shorter else name}")
        return lines

    def reversals(self):
        """Returns the lookups of other members' addresses. A container's own are in /etc/hosts."""
        probes = {}
        for client, server in permutations(self.containers, 2):
            for network in client.addresses.keys() & server.addresses.keys():
                label = f"{client.name} names {server.name} in {network}"
                probes[label] = Probe(client.name, ["reverse", server.addresses[network]])
        return probes

    def resume(self, timeout, labels=None):
        """Returns the labels of the open connections that still work."""
        probes = {
            label: Probe(probe.client, ["resume", probe.request[1], timeout])
            for label, probe in self.probes().items()
            if labels is None or label in labels
        }
        return set(self.run(probes))


@dataclass
class Probe:
    client: str
    request: list
    sees_client: bool = True


def main():
    bridge = World("bridge")
    weft = World("weft")

    if sys.argv[1] == "open":
        expected = bridge.resume(timeout=1)
        found = weft.resume(timeout=30, labels=expected)
    else:
        with ThreadPoolExecutor() as pool:
            expected, found = pool.map(World.survey, [bridge, weft])

    print(f"{len(expected)} results on the bridges")
    for line in sorted(expected ^ found):
        print("only on the bridges:" if line in expected else "only on Weft:", line)
    sys.exit(expected != found)


main()
