# SPDX-License-Identifier: Apache-2.0
"""Whole hosts fail: a node and the Python server beside it."""

import contextlib
import http.client
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

from cluster import PATIENCE, ROOT, Cluster, wait_for

import hastate

TURNS = 40  # in one chat


def serving(client):
    return wait_for(client.primary, hastate.NoPrimary, hastate.NotFound)


def allow_failovers(cluster, client):
    """Turns off the anti-flap hold, which leases that expire on a busy machine can also trigger."""
    serving(client)
    wait_for(lambda: cluster.hactl("group", "set", "default", "--max-failovers", 0), AssertionError)


def request(address, method, path, body=None):
    """Returns the response's JSON, or None if the request should be repeated."""
    connection = http.client.HTTPConnection(address, timeout=PATIENCE)
    try:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read()
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()
    # A gate that does not know the group yet responds with 404.
    assert response.status in (200, 404, 502, 503, 504) or b"may have had an effect" in text, text
    return json.loads(text) if response.status == 200 else None


def agent(host):
    return [
        "-m",
        "uvicorn",
        "--app-dir",
        ROOT / "examples",
        "agent:app",
        "--port",
        host.http.split(":")[1],
        "--no-access-log",
    ]


def test_conversations_survive_kills(tmp_path, pytestconfig):
    stop, chats, counted = threading.Event(), {}, []

    def talk(user):
        gates = itertools.cycle(host.gate for host in cluster.hosts)
        for count in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            chat, number = f"{user}-{count // TURNS}", count % TURNS
            call = "PUT", f"/chats/{chat}/turns/{number}", {"text": f"m{count}"}
            turn = wait_for(lambda call=call: request(next(gates), *call))
            assert turn["reply"].endswith(f"you said: m{count - 1}" if number else "meet you.")
            chats.setdefault(chat, []).append(turn)

    def count():
        """A write that was applied twice, or lost, would make a compare-and-set fail."""
        revision = 0
        while not stop.is_set():
            revision = client.sessions().put("counter", b"", if_revision=revision)
            counted.append(revision)

    def turns():
        for worker in workers:
            assert not worker.done(), worker.result()
        return sum(map(len, list(chats.values())))

    with Cluster(tmp_path, server=agent) as cluster, cluster.client() as client, ThreadPoolExecutor(4) as pool:
        allow_failovers(cluster, client)
        workers = [pool.submit(count), *(pool.submit(talk, user) for user in "abc")]
        try:
            for kill in range(pytestconfig.getoption("kills")):
                wait_for(lambda: all(request(host.http, "GET", "/health") for host in cluster.hosts))
                goal = turns() + 10
                wait_for(lambda goal=goal: turns() > goal)
                victim = cluster.host(serving(client).node_id)
                if kill % 2:  # these kills also take the Raft leader, unless the transfer fails
                    with contextlib.suppress(AssertionError):
                        cluster.hactl("leader", "transfer", "--to", victim.name)
                victim.kill()
                wait_for(lambda victim=victim: serving(client).node_id != victim.name)
                goal = turns() + 10
                wait_for(lambda goal=goal: turns() > goal)
                victim.start()
                with hastate.Client(victim.address, timeout=PATIENCE) as restarted:
                    restarted.sessions().get("counter")
        finally:
            stop.set()
        for worker in workers:
            worker.result()
        for chat, acknowledged in chats.items():
            assert [json.loads(item) for item in hastate.Conversation(client.sessions(), chat).items()] == acknowledged
        print(f"{sum(map(len, chats.values()))} turns and {len(counted)} compare-and-sets")


def append(cluster, primary, offset, data):
    server = cluster.host(primary.node_id).server
    print(primary.epoch, offset, data, file=server.stdin, flush=True)
    return server.stdout.readline().strip()


def test_paused_primary_is_fenced(tmp_path):
    def append_as_primary(offset, data, paused=None):
        primary = serving(client)
        if primary.node_id == paused:
            return None
        return append(cluster, primary, offset, data) == str(offset + len(data)) and primary

    with Cluster(tmp_path, server=lambda _: [ROOT / "tests/appender.py"]) as cluster, cluster.client() as client:
        allow_failovers(cluster, client)
        old = wait_for(lambda: append_as_primary(0, "old"))
        wait_for(lambda: set(serving(client).gates) == {f"http://{host.gate}" for host in cluster.hosts})
        wait_for(lambda: len(next(client.watch_primary()).gates) == len(cluster.hosts))
        watch = client.watch_primary()
        assert next(watch).epoch >= old.epoch
        with cluster.host(old.node_id).paused():
            announced = next(primary for primary in watch if primary.serving and primary.node_id != old.node_id)
            assert announced.address == cluster.host(announced.node_id).http
            wait_for(lambda: append_as_primary(3, "new", paused=old.node_id))
        assert append(cluster, old, 6, "late") == "Fenced ended"
        assert client.sessions().get("log").value == b"oldnew"
