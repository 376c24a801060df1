"""What tests for switches and TCP stacks need of taps and faults."""

import socket
import threading
import time
from pathlib import Path

import pytest
from scapy.layers.inet import ICMP, IP, TCP, UDP
from scapy.layers.inet6 import ICMPv6EchoReply, ICMPv6PacketTooBig, IPv6
from scapy.layers.l2 import ARP, LLC, STP, Dot1AD, Dot1Q, Dot3, Ether
from weft_test import LabError

pytestmark = pytest.mark.weft("wire.toml")

FOREIGN = "02:22:22:22:22:22"


@pytest.mark.parametrize(
    "frame",
    [
        Ether(src=FOREIGN, dst="ff:ff:ff:ff:ff:ff") / Dot1Q(vlan=10, prio=3) / IP(src="192.0.2.1") / UDP() / bytes(40),
        Ether(src=FOREIGN, dst="ff:ff:ff:ff:ff:ff") / Dot1AD(vlan=7) / Dot1Q(vlan=0) / bytes(60),
        Dot3(src=FOREIGN, dst="01:80:c2:00:00:00") / LLC() / STP(),
    ],
)
def test_a_frame_arrives_as_it_was_sent(lab, frame):
    with lab["b"].tap("lan") as wire:
        lab["a"].send(frame, "lan")
        assert bytes(wire.expect(lambda packet: packet.src == FOREIGN)) == bytes(frame)


@pytest.mark.parametrize(
    "frame",
    [Dot3(src=FOREIGN) / LLC() / STP() / bytes(8), Ether() / ARP() / bytes(18), Ether() / IP() / UDP() / b"a" / b"b"],
)
def test_a_padded_packet_matches_itself(lab, frame):
    with lab["b"].tap("lan") as wire:
        sent = lab["a"].send(frame, "lan")
        assert bytes(wire.expect(frame)) == sent.frame


def test_a_packet_in_a_segment_reaches_the_member_with_its_address(lab):
    lab["b"].listen(80)
    with lab["a"].tap("lan") as wire:
        wire.send(IP(dst="192.168.50.2") / TCP(dport=80))
        wire.expect(TCP(sport=80, flags="SA"))


def test_the_sources_in_a_segment_are_those_of_its_interface(lab):
    with lab["a"].tap("lan") as own, lab["b"].tap("lan") as wire:
        own.send(ARP(pdst="192.168.50.2"))
        own.send(IP(dst="192.168.50.2") / UDP())

        wire.expect(ARP(psrc="192.168.50.1", hwsrc=own.mac))
        wire.expect(IP(src="192.168.50.1") / UDP())


def test_a_fault_in_a_segment_knows_the_sender_of_a_foreign_address(lab):
    with lab["b"].tap("lan") as wire, lab.drop("a", "b", "udp") as fault:
        lab["a"].send(Ether(src="02:33:33:33:33:33") / IP(dst="192.168.50.2") / UDP(), "lan")
        lab.eventually(lambda: fault.dropped)
        wire.expect_nothing(UDP())


def test_an_expectation_reads_the_whole_backlog(lab):
    with lab["a"].tap() as wire:
        lab["b"].listen(9, socket.SOCK_DGRAM)
        client = lab["a"].socket(kind=socket.SOCK_DGRAM)
        for payload in [b"filler"] * 100 + [b"last"]:
            client.sendto(payload, (lab["b"].ip, 9))

        def is_last(packet):
            time.sleep(0.02)
            return bytes(packet).endswith(b"last") and UDP in packet

        with pytest.raises(AssertionError, match="has seen"):
            wire.expect_nothing(is_last, timeout=0)


def test_a_packet_has_the_time_of_its_arrival(lab):
    with lab["a"].tap() as wire:
        before = time.time()
        lab["a"].connect("b", 9, socket.SOCK_DGRAM).send(b"x")
        after = time.time()
        assert before <= wire.expect(UDP(dport=9)).time <= after


def test_an_exclusive_tap_plays_the_peer_of_a_tcp_stack(lab):
    a, b = lab["a"], lab["b"]
    listener = b.listen(8080)
    ports = {"sport": 40000, "dport": 8080}
    request = IP(dst=b.ip) / TCP(**ports, flags="S", seq=0, options=[("MSS", 1000), ("WScale", 7)])

    with a.tap(exclusive=True) as peer, b.tap() as wire:
        peer.send(request)
        wire.expect(request)
        answer = peer.expect(TCP(flags="SA", ack=1))
        peer.send(IP(dst=b.ip) / TCP(**ports, flags="A", seq=1, ack=answer.seq + 1))

        assert listener.accept()[1][1] == 40000
        wire.expect_nothing(TCP(flags="R"))
    a.connect(b, 8080)


def test_connections_are_refused_while_the_server_runs(lab):
    a, b = lab["a"], lab["b"]
    a.listen(7000)
    listener = b.listen(7000)
    client = a.connect(b, 7000)
    server, _ = listener.accept()

    with lab.refuse(a, b, port=7000):
        with pytest.raises(ConnectionRefusedError):
            a.connect(b, 7000)
        b.connect(a, 7000)

        client.send(b"write")
        with pytest.raises(ConnectionResetError):
            server.recv(5)
    a.connect(b, 7000)


def test_a_fault_for_data_spares_the_handshake(lab):
    a, b = lab["a"], lab["b"]
    listener = b.listen(7000)
    with lab.hold(b, a, "tcp data") as fault:
        client = a.connect(b, 7000)
        listener.accept()[0].send(b"late")
        lab.eventually(lambda: fault.held)
    assert client.recv(4) == b"late"


def test_the_throughput_stays_below_a_rate_limit(lab):
    with lab.impair("a", "b", rate=5e6):
        assert 0 < lab["a"].throughput(lab["b"], seconds=1) < 5.5e6


def test_a_reset_frees_the_port_of_a_waiting_thread(lab):
    listener = lab["b"].listen(87)
    listener.settimeout(None)
    server = threading.Thread(target=lambda: pytest.raises(OSError, listener.accept), daemon=True)
    server.start()
    call = Path(f"/proc/self/task/{server.native_id}/syscall")
    lab.eventually(lambda: call.read_text().split()[1:2] == [hex(listener.fileno())])

    lab.reset()
    server.join(30)
    assert not server.is_alive()
    lab["b"].listen(87)


def test_a_reset_restores_an_interface_that_was_down(lab):
    a, b = lab["a"], lab["b"]
    b.run("ip", "link", "set", "eth0", "down")
    b.run("ip", "link", "set", "lan", "down")
    lab.reset()

    b.listen(80)
    for address in (b.ip, b.ip6, "192.168.50.2", "fd50::2"):
        a.connect(address, 80)


def test_a_reset_forgets_a_path_mtu(lab):
    a, b = lab["a"], lab["b"]
    b.send(IP(dst=a.ip) / ICMP(type=3, code=4, nexthopmtu=1300) / IP(src=a.ip, dst=b.ip) / ICMP(type=0))
    b.send(IPv6(dst=a.ip6) / ICMPv6PacketTooBig(mtu=1300) / IPv6(src=a.ip6, dst=b.ip6) / ICMPv6EchoReply())

    def learned():
        return [ip for ip in (b.ip, b.ip6) if "mtu 1300" in a.run("ip", "route", "get", ip).stdout]

    lab.eventually(lambda: len(learned()) == 2)
    lab.reset()
    assert not learned()


def test_a_reset_ends_a_connection_that_the_test_has_closed(lab):
    a, b = lab["a"], lab["b"]
    b.listen(88)
    connection = a.connect(b, 88)
    fault = lab.isolate(b, "tcp port 88")
    connection.close()
    # The next retransmission of the FIN is then more than a second away.
    lab.eventually(lambda: fault.dropped >= 5)

    lab.reset()
    assert not a.run("ss", "-Htn", "state", "fin-wait-1").stdout


def test_eventually_repeats_a_command(lab, tmp_path):
    script = '[ -e "$0" ] || { touch "$0"; printf "\\377"; false; }'
    assert lab.eventually(lambda: lab["a"].run("sh", "-c", script, tmp_path / "ran")).returncode == 0


def test_mistakes_are_explained(lab):
    with pytest.raises(LabError, match="delay is '15ms': expected a number of seconds"):
        lab.impair("a", "b", delay="15ms")
    with pytest.raises(ValueError, match="several packets"):
        lab["a"].send(IP() / UDP(dport=[6, 7]))
    with pytest.raises(LabError, match="2000 bytes with an MTU of 1450"):
        lab["a"].send(bytes(2000))
