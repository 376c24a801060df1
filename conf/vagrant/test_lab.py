"""A packet-level test for the Vagrant lab. See docs/vagrant.md."""

from scapy.layers.inet import IP, TCP


def test_partition(lab):
    client, server = lab["web-n1"], lab["web-n2"]
    with server.tap() as wire, lab.partition("n1", "n2") as fault:
        assert client.send(IP(dst=server.ip) / TCP(dport=80)).drop_reason == "fault"
        wire.expect_nothing(TCP(dport=80))
        assert fault.dropped == 1

    with client.tap() as wire:
        client.send(IP(dst=server.ip) / TCP(dport=80))
        wire.expect(TCP(sport=80, flags="SA"))
