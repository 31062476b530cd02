# SPDX-License-Identifier: Apache-2.0
import asyncio
import contextlib
import functools
import pickle
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE

import hastate
from hastate import _sessions


class Blocking:
    """Calls an asyncio object like a blocking one, so that one test covers both."""

    def __init__(self, target, loop):
        self.target, self.loop = target, loop

    def __getattr__(self, name):
        def call(*args, **kwargs):
            result = getattr(self.target, name)(*args, **kwargs)
            return self.items(result) if isinstance(result, AsyncGenerator) else self.loop.run_until_complete(result)

        return call

    def items(self, iterator):
        with contextlib.suppress(StopAsyncIteration):
            while True:
                yield self.loop.run_until_complete(anext(iterator))


@pytest.fixture(params=["sync", "asyncio"])
def sessions(request, cluster):
    group = f"{request.function.__name__}-{request.param}".replace("_", "-")
    if request.param == "sync":
        with cluster.client() as client:
            yield client.sessions(group)
        return
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        client = cluster.client(hastate.AsyncClient)
        yield Blocking(client.sessions(group), loop)
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.run_until_complete(client.close())


def events(watch):
    return (change for change in watch if change.session or change.resync)


def test_compare_and_set(sessions):
    assert sessions.get("a") is None
    first = sessions.put("a", b"1", if_revision=0, owner="me", labels={"k": "ü"}, pointers={"kv": "s3://b/k"})
    got = sessions.get("a")
    assert (got.value, got.revision, got.owner, got.ttl) == (b"1", first, "me", None)
    assert (got.labels, got.pointers) == ({"k": "ü"}, {"kv": "s3://b/k"})
    second = sessions.put("a", b"2", if_revision=first)
    for stale in (0, first):
        with pytest.raises(hastate.Conflict) as conflict:
            sessions.put("a", b"3", if_revision=stale)
        assert conflict.value.revision == second
    with pytest.raises(hastate.Conflict):
        sessions.delete("a", if_revision=first)
    assert sessions.get("a").value == b"2"
    assert sessions.delete("a", if_revision=second)
    assert not sessions.delete("a")


def test_append(sessions):
    assert sessions.append("a", b"abc", offset=0) == 3
    assert sessions.append("a", b"abc", offset=0) == 3
    with pytest.raises(hastate.Conflict) as conflict:
        sessions.append("a", b"x", offset=1)
    assert conflict.value.end_offset == 3
    assert sessions.append("a", b"de", offset=3, trim_before=2) == 5
    got = sessions.get("a")
    assert (got.value, got.base_offset, got.end_offset) == (b"cde", 2, 5)


def test_list_pages(sessions, monkeypatch):
    monkeypatch.setattr(_sessions, "PAGE_SIZE", 2)
    for name in ["b", "a3", "a1", "a5", "a2", "a4"]:
        sessions.put(name, b"v")
    assert [(s.id, s.value) for s in sessions.list("a")] == [(f"a{i}", b"v") for i in range(1, 6)]
    assert {s.value for s in sessions.list(keys_only=True)} == {b""}


def test_watch_and_ttl(sessions):
    sessions.put("a", b"1")
    watch = events(sessions.watch("a"))
    assert next(watch).session.value == b"1"
    sessions.put("other", b"")
    revision = sessions.put("a", b"2", ttl=3600)
    change = next(watch)
    assert (change.session.value, change.session.ttl, change.revision) == (b"2", 3600, revision)
    sessions.touch("a", ttl=0.0001)
    for stream in (watch, events(sessions.watch("a", after=revision))):
        change = next(c for c in stream if c.deleted or c.session.revision <= revision)
        assert (change.session.id, change.deleted, change.expired) == ("a", True, True)
    with pytest.raises(hastate.NotFound):
        sessions.touch("a")


def test_bad_input(sessions):
    for size in (65 << 10, 5 << 20):
        with pytest.raises(hastate.LimitExceeded) as limit:
            sessions.put("a", bytes(size))
        assert limit.value.maximum < size <= limit.value.actual
    for call in (
        lambda: sessions.put("", b""),
        lambda: sessions.put("a", b"", ttl=0),
        lambda: sessions.get("a", timeout=float("nan")),
        lambda: sessions.delete("a", if_revision=0),
    ):
        with pytest.raises(hastate.InvalidArgument):
            call()
    for message, call in {
        "value must be bytes, not NoneType": lambda: sessions.put("a", None),
        "data must be bytes, not str": lambda: sessions.append("a", "token", offset=0),
        "offset must be int, not NoneType": lambda: sessions.append("a", b"x", offset=None),
    }.items():
        with pytest.raises(TypeError, match=message):
            call()
    assert sessions.get("a") is None


def test_missing_epoch_does_not_turn_off_fencing(cluster):
    with cluster.client() as client, pytest.raises(TypeError, match="epoch must be int"):
        client.sessions(epoch=None)


def test_threads_share_a_client(cluster):
    with cluster.client() as client, ThreadPoolExecutor(8) as pool:
        sessions = client.sessions("threads")
        assert len(set(pool.map(lambda i: sessions.put(str(i), b"", if_revision=0), range(100)))) == 100


def test_tasks_queue_and_cancel(cluster):
    async def run():
        async with cluster.client(hastate.AsyncClient) as client:
            sessions = client.sessions("tasks")
            canceled = [asyncio.create_task(sessions.put(f"c{i}", b"")) for i in range(200)]
            await asyncio.sleep(0)
            for task in canceled:
                task.cancel()
            await asyncio.gather(*(sessions.put(f"k{i}", b"", if_revision=0) for i in range(300)))
            return [session async for session in sessions.list("k")]

    assert len(asyncio.run(run())) == 300


def test_close_ends_a_watch(cluster):
    client = cluster.client()
    watch = client.watch_primary("unknown")
    assert next(watch) == hastate.Primary("unknown")
    with pytest.raises(hastate.NotFound):
        client.primary("unknown")
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(next, watch)
        client.close()
        assert isinstance(waiting.exception(PATIENCE), hastate.Closed)
    with pytest.raises(hastate.Closed):
        client.sessions().put("a", b"")


def test_count_find_and_delete_by_prefix(sessions):
    for user in ("ann", "bob"):
        batch = hastate.Batch()
        for i in range(200):
            batch.append(f"{user}/{i:03}", b"x" * 100, offset=0, labels={"user": user, "odd": str(i % 2)})
        sessions.commit(batch)
    sessions.append("ann/001", b"y", offset=100, labels={"topic": "tea"})
    assert [s.id for s in sessions.list(labels={"user": "ann", "topic": "tea"})] == ["ann/001"]
    everything = sessions.count()
    assert everything.sessions == 400 and 400 * 100 < everything.bytes < 400 * 300
    assert sessions.count("bob/", labels={"odd": "1"}).sessions == 100

    with pytest.raises(hastate.InvalidArgument):
        sessions.delete_prefix("")
    bob = sessions.count("bob/")
    assert sessions.delete_prefix("ann/") == 200
    assert sessions.count() == bob


def test_only_appended_bytes_or_keys(sessions):
    sessions.append("chat", b"Hello", offset=0)
    appends, keys = events(sessions.watch(appends=True)), events(sessions.watch(keys_only=True))
    first = next(appends)
    assert (first.session.value, first.appended, next(keys).session.value) == (b"Hello", False, b"")

    sessions.append("chat", b", world", offset=5, trim_before=2)
    more = next(appends)
    assert (more.session.value, more.session.base_offset, more.appended, more.trim_before) == (b", world", 5, True, 2)
    assert next(keys).session.value == b""
    rest = sessions.get("chat", offset=7)
    assert (rest.value, rest.base_offset, rest.end_offset) == (b"world", 7, 12)

    sessions.put("chat", b"Another text that is longer")
    replaced = next(appends)
    assert (replaced.session.value, replaced.appended) == (b"Another text that is longer", False)


def test_a_watch_survives_a_timeout(cluster):
    async def run():
        async with cluster.client(hastate.AsyncClient) as client:
            sessions = client.sessions("timeouts")
            async with contextlib.aclosing(sessions.watch("chat/")) as watch:
                with pytest.raises(asyncio.TimeoutError):
                    while True:
                        await asyncio.wait_for(anext(watch), 0.05)
                await sessions.put("chat/1", b"hello")
                while not (change := await anext(watch)).session:
                    pass
                assert change.session.value == b"hello"
            assert await anext(watch, None) is None

    asyncio.run(run())


def test_a_wrong_type_names_its_argument(cluster):
    with pytest.raises(TypeError, match="timeout must be a number"):
        hastate.Client(cluster.endpoints, timeout=None)
    with cluster.client() as client:
        sessions = client.sessions()
        put, conversation = (
            functools.partial(sessions.put, "a", b""),
            functools.partial(hastate.Conversation, sessions, "a"),
        )
        for call in (put, conversation, sessions.count):
            with pytest.raises(TypeError, match=r"labels\['u'\] must be str, not int"):
                call(labels={"u": 42})


def test_a_client_can_be_pickled(cluster):
    with cluster.client() as client, pickle.loads(pickle.dumps(client)) as copy:
        client.sessions().put("pickled", b"yes")
        client.close()
        assert copy.sessions().get("pickled").value == b"yes"
