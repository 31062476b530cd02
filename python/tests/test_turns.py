# SPDX-License-Identifier: Apache-2.0
"""Turns, through the gates of a real cluster."""

import asyncio
import http.client
import json
import types
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE, ROOT, Cluster, wait_for
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.middleware.gzip import GZipMiddleware

import hastate
from hastate._turns import Turns


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    def server(host):
        return [ROOT / "tests/turn_server.py", host.name, host.http.split(":")[1]]

    # The long lease keeps a busy machine from moving the role, which these tests do themselves.
    cluster = Cluster(tmp_path_factory.mktemp("turns"), server=server, flags=["--profile", "wan"])
    with cluster, cluster.client() as cluster.shared, ThreadPoolExecutor() as cluster.background:
        yield cluster


@pytest.fixture
def hold(tmp_path):
    """The file with which a handler is held."""
    (path := tmp_path / "hold").touch()
    yield path
    path.unlink(missing_ok=True)


def post(fleet, path, headers=(), **query):
    """Sends a request to the gate of a standby, and does not retry."""
    primary = wait_for(fleet.shared.primary, hastate.Error).node_id
    gate = next(host.gate for host in fleet.hosts if host.name != primary)
    connection = http.client.HTTPConnection(gate, timeout=PATIENCE)
    try:
        connection.request("POST", f"{path}?{urllib.parse.urlencode(query)}", headers=dict(headers))
        response = connection.getresponse()
        try:
            response.body = response.read()
        except http.client.IncompleteRead as cut:
            response.body = cut.partial
        return response
    finally:
        connection.close()


def held(fleet, hold, path, headers=(), **query):
    """Returns the future response of a request that is now in its handler, and the host of that."""
    future = fleet.background.submit(post, fleet, path, headers, hold=hold, **query)
    return future, fleet.host(wait_for(hold.read_text))


def items(fleet, chat):
    return [item.decode() for item in hastate.Conversation(fleet.shared.sessions(), chat).items()]


def restart(host):
    host.kill()
    host.start()


def test_patterns():
    """internal/base/turn has the same cases."""
    turns = Turns(None, ["POST:/chats/*/turns", "PUT:/runs/**", "POST:/"])
    matching = ["POST /chats/1/turns", "PUT /runs/1/2", "POST /"]
    others = ["GET /chats/1/turns", "POST /chats/1", "POST /chats/1/2/turns", "POST /chats/1/turns/", "PUT /runs"]
    for request in matching + others:
        method, path = request.split()
        assert turns.match({"type": "http", "method": method, "path": path}) == (request in matching), request
    for bad in ["/chats", "POST /chats", "post:/chats", "POST:/chats/{id}", "POST:/a*", "POST:/**/a"]:
        with pytest.raises(hastate.InvalidArgument, match="must look like"):
            Turns(None, [bad])


def test_middleware_that_hides_a_failed_stream_is_refused():
    hiding = GZipMiddleware(BaseHTTPMiddleware(None))
    with pytest.raises(hastate.InvalidArgument, match="add PrimaryMiddleware before"):
        Turns(hiding, ["POST:/chats/*"])
    Turns(hiding, [])
    Turns(GZipMiddleware(None), ["POST:/chats/*"])


@pytest.mark.parametrize("size", [0, 100_000])
def test_a_repeat_gets_the_stored_response(fleet, size):
    chat, key = f"repeat{size}", {"Idempotency-Key": f"key{size}"}
    first, again = (post(fleet, f"/turns/{chat}", key, text="one", size=size) for _ in range(2))
    assert (first.status, json.loads(first.body)["items"]) == (200, ["one", "reply"])
    assert (again.status, again.body, again.headers["Idempotent-Replayed"]) == (200, first.body, "true")
    assert post(fleet, f"/turns/{chat}", key, text="two", size=size).status == 422
    assert (items(fleet, chat), items(fleet, chat + "-log")) == (["one", "reply"], ["turn"])

    records = list(fleet.shared.sessions().list("turn", labels={"user": chat}))  # a purge finds them
    assert len(records) == (5 if size else 1) and all(record.ttl >= 86400 for record in records)
    other = post(fleet, f"/turns/{chat}", key | {"Authorization": "Bearer other"}, text="one", size=size)
    assert json.loads(other.body)["items"] == ["one", "reply"] * 2


def test_fixture_of_a_record(fleet):
    """Every later version must read it, and Go reads the same."""
    record = (ROOT.parent / "server/testdata/turn-v1.txt").read_bytes()
    fleet.shared.sessions().put("turn/7bad19885e442d0ca16322eeb0d99cd8", record)
    response = post(fleet, "/turns/fixture", {"Idempotency-Key": '"fixture"'}, text="one")
    assert (response.status, response.headers["Content-Type"], response.body) == (201, "text/plain", b"stored\n")


@pytest.mark.parametrize(("text", "status"), [("refuse", 403), ("crash", 500)])
def test_a_turn_that_fails_stores_nothing(fleet, text, status):
    assert post(fleet, f"/turns/{text}", text=text).status == status
    assert fleet.shared.sessions().count(labels={"user": text}).sessions == 0


def test_concurrent_requests(fleet, hold):
    key = {"Idempotency-Key": "concurrent"}
    slow, _ = held(fleet, hold, "/turns/both", key, text="slow")
    assert items(fleet, "both") == []
    assert post(fleet, "/turns/both", key, hold=hold, text="slow").status == 409
    assert post(fleet, "/turns/both", text="fast").status == 200
    hold.unlink()
    assert slow.result().status == 200
    assert items(fleet, "both") == ["fast", "reply", "slow", "reply"]


def test_an_edit_does_not_overwrite_a_newer_turn(fleet, hold):
    post(fleet, "/turns/edited", text="one")
    assert post(fleet, "/turns/edited/edit").status == 200
    edit, _ = held(fleet, hold, "/turns/edited/edit")
    post(fleet, "/turns/edited", text="two")
    hold.unlink()
    assert edit.result().status == 409
    assert items(fleet, "edited") == ["one", "REPLY", "two", "reply"]


@pytest.mark.parametrize("clear", [False, True])
def test_a_summary_does_not_overwrite_a_newer_turn(fleet, hold, clear):
    chat = f"summarized{clear}"
    post(fleet, f"/turns/{chat}", text="one")
    assert post(fleet, f"/turns/{chat}/summarize", clear=clear).status == 200
    summary, _ = held(fleet, hold, f"/turns/{chat}/summarize", clear=clear)
    post(fleet, f"/turns/{chat}", text="two")
    hold.unlink()
    assert (summary.result().status, items(fleet, chat)) == (409, ["one+reply", "two", "reply"])


def test_the_primary_dies_in_the_middle(fleet, hold, tmp_path):
    holds = [hold, tmp_path / "plain", tmp_path / "stream"]
    for path in holds:
        path.touch()
    turn, primary = held(fleet, holds[0], "/turns/killed", text="one")
    plain, _ = held(fleet, holds[1], "/plain/unprotected", text="one")
    stream, _ = held(fleet, holds[2], "/turns/streamed/stream")
    restart(primary)

    assert (turn.result().status, items(fleet, "killed")) == (200, ["one", "reply"])
    assert (plain.result().status, items(fleet, "unprotected")) == (502, ["one"])
    assert (plain.result().headers["X-Should-Retry"], plain.result().headers["Retry-After"]) == ("false", None)
    events = stream.result().body
    assert events.startswith(b"data: one\n\n") and b"stream aborted" in events and b"[DONE]" not in events
    assert items(fleet, "streamed") == []
    assert post(fleet, "/turns/streamed/stream").body == b"data: one\n\ndata: [DONE]\n\n"
    assert items(fleet, "streamed") == ["question"]


@pytest.mark.parametrize("size", [10, 700_000])
def test_replace(fleet, size):
    sessions = fleet.shared.sessions(f"replace{size}")
    hastate.Conversation(sessions, "chat", ttl=3600, labels={"user": "1"}).append(b"a" * size, b"b")
    chat = hastate.Conversation(sessions, "chat")
    with pytest.raises(hastate.Conflict):
        chat.replace(b"lost", at=1)
    chat.replace(b"c" * size, at=2)
    assert (chat.items(), sessions.get("conv/chat").ttl) == ([b"c" * size], 3600)
    wait_for(lambda: sessions.count().sessions == 2 + size // 65536)
    assert sessions.count(labels={"user": "1"}) == sessions.count()
    chat.replace()
    assert sessions.get("conv/chat") is None


@pytest.mark.parametrize("disturbance", ["none", "crash", "newer item", "slow model"])
def test_compaction_loses_nothing(fleet, disturbance):
    agents = pytest.importorskip("agents", reason="the oldest environment has no extras")
    sessions, summary = fleet.shared.sessions("compaction"), {"type": "compaction", "encrypted_content": "summary"}
    old, newer = [{"role": "user", "content": "one"}], [{"role": "user", "content": "two"}]

    class Disturbed(hastate.AgentSession):
        async def clear_session(self):
            await super().clear_session()
            if disturbance == "crash":
                raise RuntimeError(disturbance)
            if disturbance == "newer item":  # a thread of the pool is outside of the transaction
                fleet.background.submit(asyncio.run, plain.add_items(newer)).result()

    async def compact(**_):
        if disturbance == "slow model":
            await plain.add_items(newer)
        return types.SimpleNamespace(output=[summary], usage=None)

    async def run():
        await plain.add_items(old)
        client = types.SimpleNamespace(responses=types.SimpleNamespace(compact=compact))
        session = agents.OpenAIResponsesCompactionSession(
            disturbance, Disturbed(sessions, disturbance), client=client, compaction_mode="input"
        )
        (error,) = await asyncio.gather(session.run_compaction({"force": True}), return_exceptions=True)
        return isinstance(error, RuntimeError | hastate.Conflict), await plain.get_items()

    plain = hastate.AgentSession(sessions, disturbance, ttl=3600, labels={"user": "1"})
    expected = {
        "none": (False, [summary]),
        "crash": (True, old),
        "newer item": (True, old + newer),
        "slow model": (False, old + newer),  # the SDK notices that itself, and drops the summary
    }
    assert asyncio.run(run()) == expected[disturbance]
    head = sessions.get(f"conv/{disturbance}")
    assert (head.ttl, head.labels) == (3600, {"user": "1"})
