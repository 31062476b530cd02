# SPDX-License-Identifier: Apache-2.0
"""Times this package beside Python clients of etcd, each against a cluster of three nodes on loopback.

Usage: compare_etcd.py HANODE ETCD. It needs the packages aetcd, etcd-client-py and etcd-sdk-python.
The clients take turns, and the best of several rounds counts. CPU time is that of this process, with all its threads.
"""

import asyncio
import contextlib
import importlib
import itertools
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any
from unittest import mock

from google.protobuf import descriptor_pool

import hastate

ROUNDS = 5
SECONDS = 0.25  # of one job in one round
WRITERS = 100
SIZES = {"200 B": bytes(200), "60 kB": bytes(60_000)}
LISTED = {"200 B": 1000, "60 kB": 20}
BATCH = 10

Job = Callable[[str, bytes], Awaitable[object]]  # gets a key that exists, and a value
Jobs = dict[str, Job]


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@contextlib.contextmanager
def clusters(hanode: str, etcd: str) -> Iterator[tuple[list[str], list[str]]]:
    nodes, clients, peers = ([free_address() for _ in range(3)] for _ in range(3))
    members = ",".join(f"e{i}=http://{peer}" for i, peer in enumerate(peers))
    with tempfile.TemporaryDirectory() as data, contextlib.ExitStack() as stack:
        for i in range(3):
            ours = f"run --node-id n{i} --data-dir {data}/n{i} --listen {nodes[i]} --http-listen= --nice 0"
            ours += f" --profile wan --bootstrap-expect 3 --join {','.join(nodes)}"
            theirs = f"--name e{i} --data-dir {data}/e{i} --initial-cluster {members} --election-timeout 5000"
            theirs += f" --listen-client-urls http://{clients[i]} --advertise-client-urls http://{clients[i]}"
            theirs += f" --listen-peer-urls http://{peers[i]} --initial-advertise-peer-urls http://{peers[i]}"
            theirs += " --quota-backend-bytes 8000000000"
            for command in ([hanode, *ours.split()], [etcd, *theirs.split()]):
                stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
        yield nodes, clients


async def drain(items: AsyncIterator[object]) -> None:
    async for _ in items:
        pass


def put_and_watch(put: Job, watch: Callable[[str], Awaitable[AsyncIterator[object]]]) -> Job:
    watches: dict[str, AsyncIterator[object]] = {}

    async def job(key: str, value: bytes) -> None:
        key = "watched/" + key
        if key not in watches:
            watches[key] = await watch(key)
        await put(key, value)
        await anext(watches[key])

    return job


def put_and_delete(put: Job, delete: Callable[[str], Awaitable[object]]) -> Job:
    async def job(key: str, value: bytes) -> None:
        await put("deleted/" + key, value)
        await delete("deleted/" + key)

    return job


def batch_of(key: str, value: bytes) -> hastate.Batch:
    batch = hastate.Batch()
    for i in range(BATCH):
        batch.put(f"batch/{key}{i}", value)
    return batch


def hastate_asyncio(sessions: hastate.AsyncSessions) -> Jobs:
    revisions: dict[str, int] = {}

    async def swap(key: str, value: bytes) -> None:
        revisions[key] = await sessions.put("swap/" + key, value, if_revision=revisions.get(key, 0))

    async def watch(key: str) -> AsyncIterator[object]:
        changes = sessions.watch(key)
        await anext(changes)
        return (change async for change in changes if change.session)

    return {
        "get": lambda key, _: sessions.get(key),
        "get of none": lambda key, _: sessions.get(key + "-"),
        "put": sessions.put,
        "compare and set": swap,
        "put, delete": put_and_delete(sessions.put, sessions.delete),
        "put, delete by prefix": put_and_delete(sessions.put, sessions.delete_prefix),
        "put, watch": put_and_watch(sessions.put, watch),
        "batch": lambda key, value: sessions.commit(batch_of(key, value)),
        "touch": lambda key, _: sessions.touch(key, ttl=3600),
        "list": lambda key, _: drain(sessions.list(key + "/")),
        "count": lambda key, _: sessions.count(key + "/"),
    }


def as_job(call: Callable[[str, bytes], object]) -> Job:
    async def job(key: str, value: bytes) -> None:
        call(key, value)

    return job


def hastate_blocking(sessions: hastate.Sessions) -> Jobs:
    return {
        "get": as_job(lambda key, _: sessions.get(key)),
        "put": as_job(sessions.put),
        "list": as_job(lambda key, _: list(sessions.list(key + "/"))),
    }


async def with_aetcd(host: str, port: int) -> Jobs:
    # Two of the packages define etcd's messages, which one pool of descriptors cannot hold.
    with mock.patch.object(descriptor_pool, "Default", return_value=descriptor_pool.DescriptorPool()):
        client = importlib.import_module("aetcd").Client(host, port)
    tx, lease = client.transactions, await client.lease(3600)

    def put(key: str, value: bytes) -> Any:
        return client.put(key.encode(), value)

    async def watch(key: str) -> AsyncIterator[object]:
        changes: AsyncIterator[object] = aiter(await client.watch(key.encode()))
        return changes

    async def read_all(key: str, _: bytes) -> None:
        list(await client.get_prefix(f"{key}/".encode()))

    return {
        "get": lambda key, _: client.get(key.encode()),
        "get of none": lambda key, _: client.get(f"{key}-".encode()),
        "put": put,
        "compare and set": lambda key, value: client.transaction(
            [tx.version(key.encode()) > 0], [tx.put(key.encode(), value)], []
        ),
        "put, delete": put_and_delete(put, lambda key: client.delete(key.encode())),
        "put, delete by prefix": put_and_delete(put, lambda key: client.delete_prefix(key.encode())),
        "put, watch": put_and_watch(put, watch),
        "batch": lambda key, value: client.transaction(
            [], [tx.put(f"batch/{key}{i}".encode(), value) for i in range(BATCH)], []
        ),
        "touch": lambda *_: lease.refresh(),
        "list": read_all,
    }


async def with_rust_client(address: str) -> Jobs:
    etcd = importlib.import_module("etcd_client")
    client = await etcd.Client([f"http://{address}"]).connect().__aenter__()

    def put(key: str, value: bytes) -> Any:
        return client.put(key.encode(), value)

    def swap(key: str, value: bytes) -> Any:
        exists = etcd.Compare.version(key.encode(), etcd.CompareOp.GREATER, 0)
        return client.txn(etcd.Txn().when([exists]).and_then([etcd.TxnOp.put(key.encode(), value)]))

    return {
        "get": lambda key, _: client.get(key.encode()),
        "get of none": lambda key, _: client.get(f"{key}-".encode()),
        "put": put,
        "compare and set": swap,
        "put, delete": put_and_delete(put, lambda key: client.delete(key.encode())),
        "put, delete by prefix": put_and_delete(put, lambda key: client.delete_prefix(key.encode())),
        "batch": lambda key, value: client.txn(
            etcd.Txn().and_then([etcd.TxnOp.put(f"batch/{key}{i}".encode(), value) for i in range(BATCH)])
        ),
        "list": lambda key, _: client.get_prefix(f"{key}/".encode()),
    }


def with_blocking_client(client: Any) -> Jobs:
    return {
        "get": as_job(lambda key, _: client.get(key)),
        "put": as_job(client.put),
        "list": as_job(lambda key, _: list(client.get_prefix(key + "/"))),
    }


async def measure(job: Job, keys: list[str], value: bytes, seconds: float) -> tuple[float, float]:
    """Runs a job for each key concurrently. Returns microseconds of CPU time per call, and calls per second."""
    calls = itertools.count()
    began, cpu = time.monotonic(), time.process_time()

    async def repeat(key: str) -> None:
        while time.monotonic() < began + seconds:
            await job(key, value)
            next(calls)

    await asyncio.gather(*map(repeat, keys))
    count = next(calls)
    return (time.process_time() - cpu) / count * 1e6, count / (time.monotonic() - began)


async def row(clients: dict[str, Jobs], name: str, size: str, writers: int = 1) -> None:
    keys = [size] if writers == 1 else [f"writer-{i}" for i in range(writers)]
    results: dict[str, list[tuple[float, float]]] = {client: [] for client in clients}
    for _ in range(ROUNDS):
        for client, jobs in clients.items():
            if name in jobs and (writers == 1 or "blocking" not in client):
                seconds = SECONDS if writers == 1 else 4 * SECONDS
                results[client].append(await measure(jobs[name], keys, SIZES[size], seconds))
    if writers == 1:
        cells = [f"{min(cpu for cpu, _ in found):.0f} µs" if found else "" for found in results.values()]
    else:
        cells = [f"{max(rate for _, rate in found):.0f}/s" if found else "" for found in results.values()]
        name += f", {writers} at once"
    print(f"| {name} | {size} | {' | '.join(cells)} |", flush=True)


def etcd_leader(addresses: list[str]) -> tuple[str, Any]:
    """Returns the leader, which hastate's client finds by itself, and a blocking client of it."""
    connect = importlib.import_module("pyetcd").client
    for address in itertools.islice(itertools.cycle(addresses), 120):
        with contextlib.suppress(Exception):
            client = connect(*address.split(":"), timeout=1)
            if client.status().leader.client_urls == [f"http://{address}"]:
                return address, client
        time.sleep(0.3)
    raise SystemExit("etcd has no leader")


async def compare(nodes: list[str], members: list[str]) -> None:
    leader, blocking = etcd_leader(members)
    host, port = leader.split(":")
    clients = {
        "hastate": hastate_asyncio(hastate.AsyncClient(nodes, timeout=60).sessions()),
        "aetcd": await with_aetcd(host, int(port)),
        "etcd-client-py": await with_rust_client(leader),
        "hastate, blocking": hastate_blocking(hastate.Client(nodes, timeout=60).sessions()),
        "etcd-sdk-python, blocking": with_blocking_client(blocking),
    }
    for jobs in (clients["hastate"], clients["aetcd"]):
        for size, value in SIZES.items():
            keys = [size, *(f"{size}/{i}" for i in range(LISTED[size]))]
            await asyncio.gather(*(jobs["put"](key, value) for key in keys))

    print(f"| Call | Value | {' | '.join(clients)} |\n|{'---|' * (2 + len(clients))}")
    for size in SIZES:
        for name in clients["hastate"]:
            await row(clients, name, size)
        await row(clients, "put", size, WRITERS)


if __name__ == "__main__":
    with clusters(*sys.argv[1:]) as addresses:
        asyncio.run(compare(*addresses))
