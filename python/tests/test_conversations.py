# SPDX-License-Identifier: Apache-2.0
import asyncio
import gzip
import json
import random
import socket
import uuid
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import pytest
from cluster import PATIENCE, ROOT, Cluster, hactl, wait_for

import hastate
from hastate import _chunks


@pytest.fixture
def sessions(cluster, request):
    with cluster.client(timeout=timedelta(seconds=PATIENCE)) as client:
        yield client.sessions(request.node.name.replace("_", "-"))


def interrupt(monkeypatch, sessions, after):
    apply, passes = sessions._apply, iter(range(after))

    def limited(*args):
        if next(passes, None) is None:
            raise hastate.Unavailable("interrupted")
        return apply(*args)

    monkeypatch.setattr(sessions, "_apply", limited)


def test_layout_1(sessions):
    fixture = json.loads(gzip.decompress((ROOT.parent / "testdata/conversation-v1.json.gz").read_bytes()))
    stored = {id: b64decode(value) for id, value in fixture["sessions"].items()}
    items, chat = list(map(b64decode, fixture["items"])), hastate.Conversation(sessions, "fixture")
    for id, value in stored.items():
        sessions.put(id, value)
    assert chat.items() == items
    assert [chat.pop() for _ in items] == items[::-1]
    chat.append(*items)
    written = {session.id: session.value for session in sessions.list()}
    assert json.loads(written.pop("conv/fixture")) == json.loads(stored.pop("conv/fixture")) | {"pops": 4}
    assert written == stored
    sessions.delete("conv-data/G1/0000")
    with pytest.raises(hastate.Error, match="was deleted"):
        chat.items()
    for head, message in {b'{"version":2}': "upgrade", b"[]": "not a conversation"}.items():
        sessions.put("conv/fixture", head)
        with pytest.raises(hastate.Error, match=message):
            chat.append(b"")


def test_acts_like_a_list(sessions):
    rng, model, chat = random.Random(1), [], hastate.Conversation(sessions, uuid.uuid4())
    for _ in range(60):
        if rng.random() < 0.4:
            assert chat.pop() == (model.pop() if model else None)
        else:
            new = [rng.randbytes(rng.choice([0, 9, 65_532, 65_534, 600_000])) for _ in range(rng.randrange(3))]
            model += new
            assert chat.append(*new) == len(model)
        assert chat.items(2) == model[-2:]
    assert (chat.items(), chat.items(0), chat.length()) == (model, [], len(model))
    with pytest.raises(hastate.Conflict):
        chat.append(b"again", at=len(model) - 1)
    with pytest.raises(hastate.LimitExceeded):
        chat.append(bytes(15 << 20))
    chat.clear()
    assert list(sessions.list()) == []


def test_a_long_read_takes_few_requests(sessions, monkeypatch):
    chat, items = hastate.Conversation(sessions, "c"), [random.randbytes(2000) for _ in range(1300)]  # 40 chunks
    chat.append(*items)
    calls, gets = mock.Mock(wraps=sessions._pool.call), mock.Mock(wraps=sessions._pool.pipe)
    monkeypatch.setattr(sessions._pool, "call", calls)
    monkeypatch.setattr(sessions._pool, "pipe", gets)

    assert chat.items() == items
    assert (calls.call_count, gets.call_count) == (4, 2)  # the head is read twice
    assert chat.items(last=40) == items[-40:]
    assert (calls.call_count, gets.call_count) == (4, 6)

    sessions.delete(next(sessions.list("conv-data/", keys_only=True)).id)
    with pytest.raises(hastate.Error, match="was deleted"):
        chat.items()


def test_concurrent_appends(sessions):
    chat, items = hastate.Conversation(sessions, "c"), [bytes([i]) * (400_000 if i % 2 else 5) for i in range(12)]
    with ThreadPoolExecutor(4) as pool:
        lengths = list(pool.map(chat.append, items))
    stored = chat.items()
    assert [stored[n - 1] for n in lengths] == items
    assert len(stored) == len(items)


def test_interrupted_writes(sessions, monkeypatch):
    chat = hastate.Conversation(sessions, "c", labels={"user": "7"})
    chat.append(b"first")
    interrupt(monkeypatch, sessions, after=1)
    with pytest.raises(hastate.Unavailable):
        chat.append(bytes(1 << 20))
    assert chat.items() == [b"first"]
    assert [(s.ttl, s.labels["user"]) for s in sessions.list("conv-data/")] == [(None, "7")] + 4 * [(600, "7")]
    monkeypatch.undo()
    for _ in range(2):
        chat.append(bytes(8 << 20))
    assert all(s.ttl != 600 for s in sessions.list(keys_only=True))
    interrupt(monkeypatch, sessions, after=1)
    chat.clear()
    monkeypatch.undo()
    assert chat.items() == []
    wait_for(lambda: not list(sessions.list(keys_only=True)))
    assert chat.append(b"new") == 1


def test_old_chunks_are_renewed(sessions, monkeypatch):
    chat = hastate.Conversation(sessions, "c", ttl=timedelta(hours=4))
    chat.append(bytes(70_000))
    first = next(sessions.list("conv-data/"))
    chat.append(b"soon")
    assert (first.ttl, sessions.get(first.id).revision) == (5 * 3600, first.revision)
    later = _chunks.now_ms() + 1_800_000
    monkeypatch.setattr(_chunks, "now_ms", lambda: later)
    chat.append(b"later")
    assert sessions.get(first.id).revision > first.revision


def test_agent_session(cluster, sessions):
    async def run():
        session, items = hastate.AgentSession(sessions, "a"), [{"content": "é\ud800"}, {"n": 2}]
        await session.add_items(items)
        assert (await session.get_items(), await session.get_items(1)) == (items, items[1:])
        assert await session.pop_item() == items[1]
        async with cluster.client(hastate.AsyncClient) as client:
            with pytest.raises(hastate.Fenced):
                await hastate.AgentSession(client.sessions(sessions.group, epoch=9), "a").clear_session()
        await session.clear_session()
        assert await session.pop_item() is None

    asyncio.run(run())


def test_batch_is_atomic(sessions):
    id = uuid.uuid4()
    batch = hastate.Batch().put(id, b"a").append(id, b"b", offset=1).touch(id, ttl=timedelta(days=1)).delete("none")
    assert [result.end_offset for result in sessions.commit(batch)] == [1, 2, 2, 0]
    with pytest.raises(hastate.LimitExceeded, match="--session-value-bytes"):
        sessions.commit(hastate.Batch().delete(id).put("large", bytes(70_000)))
    assert (sessions.get(id).value, sessions.get(str(id)).ttl) == (b"ab", 86_400)


def test_expired_certificate_is_named(tmp_path):
    hactl("cert", "init", "--dir", tmp_path)
    hactl("cert", "issue", "app", "--role", "app", "--valid-for", "1s", "--dir", tmp_path)
    tls = hastate.TLS(tmp_path / "ca.pem", tmp_path / "app.pem", tmp_path / "app.key")

    def read():
        with pytest.raises(hastate.Unavailable) as failure:
            client.sessions("group").get("a", timeout=0.1)
        assert "app.pem expired on 20" in str(failure.value)
        return True

    silent = socket.create_server(("127.0.0.1", 0))
    with silent, hastate.Client(f"127.0.0.1:{silent.getsockname()[1]}", tls=tls) as client:
        wait_for(read, AssertionError)


def test_renewed_certificate(tmp_path):
    certs = tmp_path / "certs"
    hactl("cert", "init", "--dir", certs)
    hactl("cert", "issue", "n1", "--role", "node", "--host", "127.0.0.1", "--dir", certs)
    hactl("cert", "issue", "app", "--role", "app", "--group", "old", "--dir", certs)
    flags = ["--tls-ca", certs / "ca.pem", "--tls-cert", certs / "n1.pem", "--tls-key", certs / "n1.key"]
    tls = hastate.TLS(certs / "ca.pem", certs / "app.pem", certs / "app.key")
    with Cluster(tmp_path, 1, flags=flags) as cluster, cluster.client(tls=tls) as client:
        client.sessions("old").put("a", b"1")
        tls.key.write_text("")  # a renewal that is half done
        client._pool.nodes._checked = 0
        client.sessions("old").put("a", b"2")
        hactl("cert", "issue", "app", "--role", "app", "--group", "new", "--dir", certs, "--force")
        wait_for(lambda: client.sessions("new").put("a", b"3"), hastate.PermissionDenied)
