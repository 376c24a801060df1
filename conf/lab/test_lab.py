"""An example of packet-level tests. Run it with `weft lab run -f lab.toml -- pytest`."""

import json
import subprocess

URL = "http://web.lab.svc.cluster.local/"


def lab(*arguments):
    """Runs a lab command and returns its JSON output."""
    done = subprocess.run(["weft", "lab", "-o", "json", *arguments], stdout=subprocess.PIPE, check=False)
    return json.loads(done.stdout)


def fetches(pod):
    return lab("exec", pod, "--", "curl", "--fail", "--noproxy", "*", "--max-time", "2", URL)["exit_code"] == 0


def test_only_the_client_reaches_the_service():
    assert fetches("client")
    assert not fetches("other")


def test_the_segment_connects_its_members():
    assert lab("exec", "other", "--", "ping", "-c1", "-w5", "192.168.50.1")["exit_code"] == 0


def test_the_service_works_over_a_slow_link():
    lab("impair", "n1", "n2", "--delay", "50ms", "--jitter", "10ms", "--seed", "1")
    try:
        assert fetches("client")
    finally:
        lab("impair", "--clear")
