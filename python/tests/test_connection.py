# SPDX-License-Identifier: Apache-2.0
"""The client's own HTTP/2, and what runs it."""

import asyncio
import contextlib
import gc
import os
import signal
import socket
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import grpc
import hpack
import pytest
from cluster import PATIENCE, wait_for

import hastate
from hastate import _connection, _session_watch


def test_headers_leave_no_state_in_the_peer():
    peer = hpack.Decoder()
    headers = [("te", "trailers"), ("long", "x" * 2000)]
    assert peer.decode(_connection._encode(*headers)) == headers
    assert not peer.header_table.dynamic_entries


def test_error_text_arrives_whole(cluster):
    name = "".join(map(chr, range(32, 127))).replace('"', "").replace("\\", "") + "é"
    with cluster.client() as client, pytest.raises(hastate.Error) as error:
        next(client.sessions(name).list())
    assert name[:60] in str(error.value)


def test_small_windows_in_both_directions(cluster, monkeypatch):
    monkeypatch.setattr(_connection, "WINDOW", 1 << 17)
    values = {f"{i:03}": os.urandom(60_000) for i in range(200)}  # more than the node's windows

    async def run():
        async with cluster.client(hastate.AsyncClient) as client:
            sessions = client.sessions("windows")
            await asyncio.gather(*(sessions.put(id, value) for id, value in values.items()))
            return {session.id: session.value async for session in sessions.list()}

    assert asyncio.run(run()) == values
    with cluster.client() as client, ThreadPoolExecutor(50) as pool:
        assert all(pool.map(client.sessions("windows").put, values, values.values()))


def test_another_grpc_server_over_a_unix_socket(tmp_path):
    server = grpc.server(ThreadPoolExecutor(1))
    server.add_insecure_port(f"unix:{tmp_path}/s")
    server.start()
    with hastate.Client(f"unix:{tmp_path}/s") as client, pytest.raises(hastate.PermissionDenied, match="not found"):
        client.sessions().count(timeout=PATIENCE)
    server.stop(None).wait()


def test_another_protocol_is_named():
    def answer():
        with contextlib.suppress(OSError):
            while True:
                accepted.append(listener.accept()[0])
                accepted[-1].sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    def names_the_cause():
        with pytest.raises(hastate.Unavailable) as error:
            client.sessions().get("a", timeout=0.1)
        return "not HTTP/2" in str(error.value)

    accepted = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=answer, daemon=True).start()
        with hastate.Client(f"127.0.0.1:{listener.getsockname()[1]}") as client:
            wait_for(names_the_cause)
        listener.shutdown(socket.SHUT_RDWR)
    for connection in accepted:
        connection.close()


def open_sockets():
    links = []
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            links.append(os.readlink(f"/proc/self/fd/{name}"))
    return {link for link in links if link.startswith("socket:")}


def test_connections_end_with_their_loop_or_their_client(cluster):
    before, client = open_sockets(), cluster.client(hastate.AsyncClient)
    loops = weakref.WeakSet()

    async def put():
        loops.add(asyncio.get_running_loop())
        await client.sessions("loops").put("a", b"")

    for _ in range(3):
        with contextlib.closing(asyncio.new_event_loop()) as loop:  # without a shutdown
            loop.run_until_complete(put())
        asyncio.run(put())
    del loop
    wait_for(lambda: gc.collect() >= 0 and not loops and open_sockets() <= before)

    async def forget_clients():
        before = open_sockets()
        for _ in range(3):
            await cluster.client(hastate.AsyncClient).sessions("loops").get("a")
        gc.collect()
        await asyncio.to_thread(wait_for, lambda: open_sockets() <= before)

    asyncio.run(forget_clients())


def test_watches_share_a_stream_and_need_no_thread(cluster):
    async def run():
        async with cluster.client(hastate.AsyncClient) as client:
            sessions = client.sessions("shared")
            await sessions.put("first", b"")
            watches = [sessions.watch(f"user-{i}/") for i in range(5000)]  # more than a connection has streams
            primaries = [client.watch_primary("shared") for _ in range(5000)]
            await asyncio.gather(*map(anext, watches + primaries))
            assert {thread.name for thread in set(threading.enumerate()) - threads} <= {"hastate-dial"}
            await sessions.put("user-4321/a", b"hello")
            assert (await anext(c async for c in watches[4321] if c.session)).session.value == b"hello"

    threads = set(threading.enumerate())
    asyncio.run(run())


def test_a_slow_watch_holds_up_no_other(cluster, monkeypatch):
    monkeypatch.setattr(_session_watch, "WINDOW", 2000)
    with cluster.client() as client:
        sessions = client.sessions("slow")
        sessions.put("first", b"")
        slow, fast = sessions.watch("k"), sessions.watch("k")
        next(slow), next(fast)
        ids = [f"k{i:03}" for i in range(100)]
        for id in ids:
            sessions.put(id, bytes(500))
            assert next(change for change in fast if change.session).session.id == id
        (lane,) = client._pool._lanes.values()
        assert max(len(watch.changes) for watch in lane.watches[_session_watch._SharedStream]._watches) < 10
        assert [next(change for change in slow if change.session).session.id for _ in ids] == ids


def test_a_signal_handler_can_close_a_client_that_waits(cluster):
    client = cluster.client()
    client.sessions("signal").put("a", b"")
    previous = signal.signal(signal.SIGUSR1, lambda *_: client.close())
    threading.Timer(0.05, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1]).start()
    with pytest.raises(hastate.Closed):
        list(client.sessions("signal").watch())
    signal.signal(signal.SIGUSR1, previous)
