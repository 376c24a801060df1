"""The client for a real cluster. A lab stands in for the machines, and a script for ssh."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from weft_test import Cluster, Lab, LabError

# On a node, `weft` has to find that node's daemon.
SSH = """#!/bin/sh
mkdir -p "$0.$1"
printf '#!/bin/sh\\nshift\\nexec %s lab --socket %s "$@"\\n' {weft} {lab.dir}/nodes/$1/run/weftd.sock >"$0.$1/weft.$$"
chmod +x "$0.$1/weft.$$"
mv "$0.$1/weft.$$" "$0.$1/weft"
WEFT_LAB_DIR={lab.dir.parent} exec {weft} lab exec --lab {lab.name} "$1" -- env PATH="$0.$1:$PATH" sh -c "$2"
"""


def write_ssh(lab, directory):
    script = directory / "ssh"
    script.write_text(SSH.format(lab=lab, weft=lab.weft))
    script.chmod(0o755)
    return str(script)


@pytest.fixture
def machines(tmp_path):
    with Lab(Path(__file__).with_name("lab.toml")) as lab:
        yield write_ssh(lab, tmp_path)


@pytest.fixture
def cluster(machines):
    with Cluster("n1", ssh=machines) as cluster:
        yield cluster


def weft_lab(ssh, node, arguments):
    command = [ssh, node, f"weft lab --machines {arguments}"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_faults_taps_and_drop_reasons_span_the_nodes(cluster):
    a, b, db = cluster["lab/a"], cluster["lab/b"], cluster["lab/db"]
    with b.tap() as wire:
        with cluster.drop(a, b, "udp port 7") as fault:
            assert a.send(IP(dst=b.ip) / UDP(dport=7)).drop_reason == "fault"
            wire.expect_nothing(UDP(dport=7))
        assert fault.dropped == 1

        assert a.send(IP(dst=b.ip) / UDP(dport=7)).drop_reason is None
        wire.expect(IP(src=a.ip) / UDP(dport=7))

        assert a.send(IP(dst=db.ip) / TCP(dport=5432)).drop_reason == "policy_denied_ingress"
        with pytest.raises(AssertionError, match="dropped on n2: .*policy_denied_ingress"):
            wire.expect(TCP(dport=5432), timeout=0.1)


def test_world_is_only_what_is_outside_the_cluster(cluster):
    a = cluster["lab/a"]
    with cluster.drop(a, "world") as fault:
        assert a.send(IP(dst=cluster["lab/b"].ip) / ICMP()).drop_reason is None
        assert a.send(IP(dst="203.0.113.10") / ICMP()).drop_reason == "fault"
        assert fault.dropped == 1


def test_commands_run_in_a_pod_and_sockets_are_refused(cluster):
    b = cluster["lab/b"]
    assert b.ip in b.run("ip", "address").stdout
    with pytest.raises(LabError, match="still running"):
        b.run("sleep", "60", timeout=0.1)
    with pytest.raises(LabError, match="only in a lab"):
        b.listen(80)


def test_the_faults_of_a_client_end_with_it_and_those_of_commands_stay(machines):
    assert weft_lab(machines, "n2", "partition n1 n2").stdout == "added fault 1\n"
    with Cluster("n1", ssh=machines) as cluster:
        for port in range(1, 9):
            cluster.drop("n1", "n2", f"port {port}")
        assert cluster["lab/a"].send(IP(dst=cluster["lab/b"].ip) / ICMP()).drop_reason == "fault"

    [fault] = json.loads(weft_lab(machines, "n1", "show -o json").stdout)["faults"]
    assert (fault["id"], fault["counters"]["dropped"]) == (1, 1)
    assert weft_lab(machines, "n1", "heal n2").stdout.startswith("ended fault 1")
    assert "has no" in weft_lab(machines, "n1", "impair nobody --cut").stderr


def test_a_fault_applies_to_a_pod_that_comes_later(tmp_path):
    with Lab(Path(__file__).with_name("lab.toml")) as lab, Cluster("n1", ssh=write_ssh(lab, tmp_path)) as cluster:
        fault = cluster.impair("lab/a", None, "udp", loss=1, first=1)
        environment = {**os.environ, "WEFT_LAB_DIR": str(lab.dir.parent)}
        subprocess.run([lab.weft, "lab", "add-pod", "--lab", lab.name, "n1"], env=environment, check=True)
        [new] = [pod for pod in lab.pods() if pod.name.startswith("n1-")]

        # Each receiver has its own `first`.
        for address in [new.ip, "10.244.1.1"]:
            assert cluster["lab/a"].send(IP(dst=address) / UDP(dport=7)).drop_reason == "fault"
        assert fault.dropped == 2


def test_a_command_names_the_nodes_that_it_has_missed(tmp_path):
    with Lab(Path(__file__).with_name("lab.toml")) as lab:
        ssh = write_ssh(lab, tmp_path)
        lab["n2"].stop()
        assert lab.eventually(lambda: "n2 did not get this change" in weft_lab(ssh, "n1", "heal").stderr)


def test_a_cluster_has_to_allow_faults(tmp_path):
    (tmp_path / "lab.toml").write_text('nodes = 1\nfaults = "links"\n')
    with Lab(tmp_path / "lab.toml") as lab, pytest.raises(LabError, match=r"n1: .*\[testing\]"):
        Cluster("n1", ssh=write_ssh(lab, tmp_path))


def test_the_fixture_takes_a_cluster_and_keeps_its_evidence(machines, tmp_path):
    (tmp_path / "test_it.py").write_text("def test_it(lab):\n    assert not lab.pods(app='db')\n")
    options = ["--weft-cluster", "n2", "--weft-ssh", machines, "--weft-artifacts", "kept"]
    subprocess.run([sys.executable, "-m", "pytest", *options, "test_it.py"], cwd=tmp_path, check=False)

    [kept] = (tmp_path / "kept").iterdir()
    assert {"n1.pcapng", "n2.pcapng", "n1.status.json"} <= {file.name for file in kept.iterdir()}
