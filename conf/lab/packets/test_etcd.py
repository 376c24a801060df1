"""An etcd cluster loses its leader twice. Run it with `pytest`; it needs `etcd`."""

import json
from base64 import b64decode, b64encode
from urllib.request import ProxyHandler, build_opener
from uuid import uuid4

import pytest


@pytest.mark.weft("etcd.toml")
def test_failover(lab):
    value = uuid4().hex
    clients = {pod: Etcd(pod.forward(2379)) for pod in lab.pods(app="etcd")}
    old = lab.eventually(lambda: leader(clients))

    with lab.isolate(old, port=2380) as fault:
        new = lab.eventually(lambda: leader(clients, without=old))
        lab.eventually(lambda: clients[new].put("k", value))
        assert fault.dropped > 0

    new.kill()
    new.start()  # with the same address and data
    lab.eventually(lambda: clients[old].get("k") == value)


def leader(clients, without=None):
    return next((pod for pod, client in clients.items() if pod != without and client.is_leader()), None)


class Etcd:
    """A client for etcd's JSON gateway."""

    def __init__(self, address):
        self.address = address

    def is_leader(self):
        status = self.call("maintenance/status")
        return status.get("leader") == status["header"]["member_id"]

    def put(self, key, value):
        return self.call("kv/put", key=key, value=value)

    def get(self, key):
        return b64decode(self.call("kv/range", key=key)["kvs"][0]["value"]).decode()

    def call(self, path, **fields):
        body = json.dumps({name: b64encode(text.encode()).decode() for name, text in fields.items()})
        with build_opener(ProxyHandler({})).open(f"http://{self.address}/v3/{path}", body.encode(), 2) as response:
            return json.load(response)
