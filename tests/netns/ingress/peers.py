"""WebSocket and gRPC peers for the Ingress tests. Usage: peers.py FUNCTION [ARGUMENT...]"""

import asyncio
import queue
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import websockets

MESSAGES = [b"first", b"x" * 900_000, b"last"]


def serve_ws():
    async def echo(socket):
        async for message in socket:
            await socket.send(message)

    async def serve():
        async with websockets.serve(echo, "0.0.0.0", 8080):
            await asyncio.Future()

    asyncio.run(serve())


def call_ws(proxy, certificate):
    async def call():
        context = ssl.create_default_context(cafile=certificate)
        options = {"host": proxy, "port": 443, "server_hostname": "ws.test", "compression": None}
        async with websockets.connect("wss://ws.test/", ssl=context, **options) as socket:
            for message in MESSAGES:
                await socket.send(message)
                assert await socket.recv() == message
        assert socket.close_code == 1000

    asyncio.run(call())


def serve_grpc():
    def echo(requests, context):
        yield from requests
        context.set_trailing_metadata([("note", "done")])

    def fail(_, context):
        context.abort(grpc.StatusCode.NOT_FOUND, "no such thing")

    methods = {
        "Echo": grpc.stream_stream_rpc_method_handler(echo),
        "Fail": grpc.unary_unary_rpc_method_handler(fail),
    }
    server = grpc.server(ThreadPoolExecutor(), [grpc.method_handlers_generic_handler("T", methods)])
    server.add_insecure_port("0.0.0.0:8080")
    server.start()
    server.wait_for_termination()


def call_grpc(proxy, certificate):
    credentials = grpc.ssl_channel_credentials(Path(certificate).read_bytes())
    options = [("grpc.ssl_target_name_override", "grpc.test")]
    channel = grpc.secure_channel(f"{proxy}:443", credentials, options)
    # Each message is sent only after the previous echo, so any buffering would block.
    outbox = queue.Queue()
    call = channel.stream_stream("/T/Echo")(iter(outbox.get, None), timeout=30)
    for message in MESSAGES:
        outbox.put(message)
        assert next(call) == message
    outbox.put(None)
    assert list(call) == []
    assert ("note", "done") in call.trailing_metadata()
    error = channel.unary_unary("/T/Fail").future(b"", timeout=30).exception()
    assert (error.code(), error.details()) == (grpc.StatusCode.NOT_FOUND, "no such thing")


globals()[sys.argv[1]](*sys.argv[2:])
