"""A container's or a host's process: `peer.py NAME DIRECTORY [ADDRESS]`.

It serves TCP and UDP on port 7, and on port 8, which may be published. It also makes the requests that
`survey.py` sends to DIRECTORY/NAME. A container with a fixed ADDRESS uses its network at once.
"""

import json
import os
import socket
import socketserver
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

TIMEOUT = 1.5

name = sys.argv[1]
connections = {}


def greeting(client):
    return f"{name} {client[0].removeprefix('::ffff:')}\n".encode()


class Stream(socketserver.StreamRequestHandler):
    def handle(self):
        for _ in self.rfile:
            self.wfile.write(greeting(self.client_address))


class Datagram(socketserver.DatagramRequestHandler):
    def handle(self):
        self.wfile.write(greeting(self.client_address))


def exchange(connection, timeout):
    connection.settimeout(timeout)
    connection.send(b"\n")
    return connection.recv(99).decode().split()


def tcp(label, address, port):
    connection = socket.create_connection((address, port), TIMEOUT)
    answer = exchange(connection, TIMEOUT)
    connections[label] = connection
    return answer


def udp(_label, address, port):
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as connection:
        connection.connect((address, port))
        return exchange(connection, TIMEOUT)


def resolve(label):
    return [found[4][0] for found in socket.getaddrinfo(label, 0, type=socket.SOCK_STREAM)]


def reverse(address):
    return socket.gethostbyaddr(address)[0]


def resume(label, timeout):
    """Uses and closes the connection that an earlier request has opened."""
    connection = connections.pop(label, None)
    if connection is None:
        return None

    with connection:
        return exchange(connection, timeout)


def addresses():
    links = json.loads(subprocess.check_output(["/usr/bin/ip", "-json", "address"]))
    return [address["local"] for link in links for address in link["addr_info"]]


def has_ipv6_name():
    """Returns whether `hostname -i` would list an IPv6 address."""
    entries = [line.split() for line in Path("/etc/hosts").read_text().splitlines()]
    return any(":" in entry[0] for entry in entries if socket.gethostname() in entry[1:])


ACTIONS = {
    action.__name__: action
    for action in (tcp, udp, resolve, reverse, resume, addresses, has_ipv6_name)
}


def perform(request):
    try:
        return ACTIONS[request[0]](*request[1:])
    except OSError:
        return None


class Control(socketserver.StreamRequestHandler):
    def handle(self):
        requests = json.loads(self.rfile.readline())
        with ThreadPoolExecutor(len(requests) + 1) as pool:
            results = list(pool.map(perform, requests))
        self.wfile.write(json.dumps(results).encode())


def start_at(address):
    """Does what a program may do as its first step, without a second attempt."""
    gateway = address.rpartition(".")[0] + ".1"
    steps = {
        "bind its address": lambda: socket.socket().bind((address, 0)),
        "reach its gateway": lambda: socket.create_connection((gateway, 7), 60),
        "resolve its name": lambda: socket.gethostbyname(name),
    }
    with ThreadPoolExecutor() as pool:
        attempts = {label: pool.submit(step) for label, step in steps.items()}

    for label, attempt in attempts.items():
        if attempt.exception():
            with Path("failures").open("a") as failures:
                print(f"{name} cannot {label} at its start: {attempt.exception()}", file=failures)


def main():
    os.chdir(sys.argv[2])
    for address in sys.argv[3:]:
        start_at(address)

    socketserver.TCPServer.address_family = socket.AF_INET6
    socketserver.TCPServer.allow_reuse_address = True
    socketserver.TCPServer.request_queue_size = 99
    for port in (7, 8):
        stream = socketserver.ThreadingTCPServer(("", port), Stream)
        datagram = socketserver.UDPServer(("", port), Datagram)
        for server in (stream, datagram):
            threading.Thread(target=server.serve_forever).start()

    Path(name).unlink(missing_ok=True)
    socketserver.UnixStreamServer(name, Control).serve_forever()


main()
