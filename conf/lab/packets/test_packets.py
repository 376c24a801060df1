"""Send and expect. Run it with `pytest`."""

from scapy.layers.inet import IP, TCP


def test_policy(lab):
    with lab["db"].tap() as wire:
        sent = lab["a"].send(IP(dst=lab["db"].ip) / TCP(dport=5432))
        wire.expect_nothing()
        assert sent.drop_reason == "policy_denied_ingress"


def test_retransmission(lab):
    a, b = lab["a"], lab["b"]
    b.listen(80)
    with b.tap() as wire, lab.drop(b, a, "tcp port 80", first=1):
        a.connect(b, 80)  # an ordinary socket
        wire.expect(TCP(flags="SA"), count=2)  # unset fields match anything
