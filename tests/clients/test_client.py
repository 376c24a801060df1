"""The Python client and its pytest plugin. `run` copies this beside the examples' lab file."""

import multiprocessing
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6EchoReply, ICMPv6EchoRequest, IPv6
from scapy.packet import Raw
from weft_test import Lab, LabError


def test_injected_packets_are_answered(lab):
    a, b = lab["a"], lab["b"]
    with a.tap() as wire:
        assert a.send(IP(dst=b.ip) / ICMP()).drop_reason is None
        a.send(IPv6(dst=b.ip6) / ICMPv6EchoRequest(data=b"six"))

        wire.expect(IP(src=b.ip) / ICMP(type="echo-reply"))
        wire.expect(IPv6(src=b.ip6.upper()) / ICMPv6EchoReply(data=b"six"))


def test_a_payload_matches_whatever_scapy_takes_it_for(lab):
    with lab["b"].tap() as wire:
        lab["a"].connect("b", 53, socket.SOCK_DGRAM).send(b"twelve bytes")
        wire.expect(IP(src="10.244.1.0/24") / UDP(dport=53) / Raw(b"twelve bytes"))


def test_a_failed_expectation_shows_the_nearest_packet_and_the_drops(lab):
    with lab["a"].tap() as wire:
        assert lab["a"].send(IP(dst=lab["db"].ip) / TCP(dport=5432)).drop_reason
        with pytest.raises(ConnectionRefusedError):
            lab["a"].connect("b", 80)

        with pytest.raises(AssertionError) as failure:
            wire.expect(TCP(sport=80, flags="SA"), timeout=0.1)

    lines = str(failure.value).splitlines()
    assert lines[2] == "    TCP.flags is RA, expected SA"
    assert any(line.endswith(":5432: policy_denied_ingress") for line in lines)


def test_a_reset_ends_faults_and_closes_sockets(lab):
    server = lab["b"].listen(9000, socket.SOCK_DGRAM)
    client = lab["a"].connect("b", 9000, socket.SOCK_DGRAM)
    held = lab.hold("a", "b")
    client.send(b"held")
    lab.eventually(lambda: held.held == 1)
    held.release()
    assert server.recv(99) == b"held"
    assert held.held == 1

    lab.partition("a")
    lab.reset()
    assert server.fileno() == -1
    assert lab.show()["faults"] == []


def test_commands_and_raw_sockets_run_in_the_pod(lab):
    assert lab["a"].run("uname", "-n").stdout == "a\n"
    assert lab["a"].socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP).type == socket.SOCK_RAW
    assert lab.pods(app="db") == [lab["db"]]

    with pytest.raises(LabError, match="exit code 1"):
        lab["a"].run("false")
    with pytest.raises(LabError, match="invalid filter"):
        lab.drop("a", "b", "tpc")


def test_a_failed_test_keeps_its_evidence(tmp_path):
    lab_file = Path(__file__).with_name("lab.toml")
    marker = f"@pytest.mark.weft({str(lab_file)!r}, fresh=True)"
    (tmp_path / "test_it.py").write_text(f"import pytest\n{marker}\ndef test_it(lab):\n    lab['a'].connect('b', 80)\n")

    command = [sys.executable, "-m", "pytest", "--weft-artifacts", "kept"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout

    [kept] = (tmp_path / "kept").iterdir()
    assert f"are in {kept}" in output
    assert b"n2: received from node n1" in (kept / "packets.pcapng").read_bytes()


@pytest.mark.parametrize("pattern", [UDP(dport=[7000, 7001]), UDP(dport=(6000, 7001)), UDP])
def test_a_pattern_may_have_alternatives_and_listing_claims_nothing(lab, pattern):
    with lab["b"].tap() as wire:
        lab["a"].connect("b", 7001, socket.SOCK_DGRAM).send(b"x")
        lab.eventually(lambda: wire.packets(pattern))

        wire.expect_nothing(UDP(dport=[7000, (7002, 8000)]))
        with pytest.raises(AssertionError):
            wire.expect_nothing(pattern)


@pytest.mark.parametrize("descendant", ["exec sleep 600", *['exec sh -c "$0" "$0"'] * 5])
def test_a_reset_ends_the_descendants_of_a_command(lab, descendant):
    script = 'setsid sh -c "$0" "$0" & echo started'
    process = lab["b"].popen("sh", "-c", script, descendant, stdout=subprocess.PIPE)
    assert process.stdout.readline() == b"started\n"
    with open(os.dup(process.stdout.fileno()), "rb") as output:
        lab.reset()
        assert select.select([output], [], [], 30)[0]
        assert output.read() == b""


def test_a_reset_discards_what_a_fault_has_kept_back(lab):
    server = lab["b"].listen(7010)
    client = lab["a"].connect("b", 7010)
    # The reset closes the accepted socket, but not its duplicate.
    with server.accept()[0].dup() as accepted:
        fault = lab.partition("a", "b")
        client.send(b"stale")
        lab.eventually(lambda: fault.dropped)
        lab.reset()

        accepted.settimeout(1.5)
        with pytest.raises((TimeoutError, ConnectionResetError)):
            accepted.recv(5)


def test_a_reset_closes_accepted_connections(lab):
    server = lab["b"].listen(7011)
    lab["a"].connect("b", 7011)
    accepted, _ = server.accept()

    lab.reset()
    assert accepted.fileno() == -1


def test_a_forked_child_does_not_keep_the_lab():
    lab = Lab(Path(__file__).with_name("lab.toml"))
    child = multiprocessing.get_context("fork").Process(target=signal.pause, daemon=True)
    child.start()

    lab.close()
    assert child.is_alive()
    assert not lab.dir.exists()
    child.kill()


@pytest.mark.weft(fresh=True)
def test_a_policy_is_applied_during_a_test(lab, tmp_path):
    a, db = lab["a"], lab["db"]
    db.listen(5432)
    with pytest.raises(socket.timeout):
        a.connect(db, 5432, timeout=0.5)

    file = tmp_path / "open.yaml"
    file.write_text(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: open, namespace: lab},"
        " spec: {podSelector: {}, ingress: [{}]}}"
    )
    lab["n1"].run("weft", "apply", "--node", "n1", "--wait", "-f", file)
    lab.eventually(lambda: a.connect(db, 5432, timeout=0.5))


def test_commands_find_weft_without_it_in_the_path(lab, tmp_path):
    process = lab["n1"].popen("weft", "nodes", "--node", "n1", env={**os.environ, "PATH": str(tmp_path)})
    assert process.wait() == 0


def test_commands_run_in_the_working_directory(lab, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert lab["a"].run("pwd").stdout.strip() == str(tmp_path)
