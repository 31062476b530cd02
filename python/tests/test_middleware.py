# SPDX-License-Identifier: Apache-2.0
"""PrimaryMiddleware, with the test as the node and as the ASGI server."""

import asyncio
import contextlib

import pytest
from cluster import PATIENCE, wait_for
from fastapi import FastAPI, WebSocket
from fastapi.responses import StreamingResponse
from test_instance import make_node, node  # noqa: F401

import hastate
from hastate import _subscription
from hastate.v1 import instance_pb2 as pb


class Exchange:
    """One call of an application."""

    def __init__(self, app, kind, path="/", first=None, method="GET"):
        self.sent, self.incoming = asyncio.Queue(), asyncio.Queue()
        self.incoming.put_nowait({"type": first or f"{kind}.request"})
        scope = {"type": kind, "method": method, "path": path, "headers": [], "query_string": b""}
        self.task = asyncio.create_task(app(scope, self.incoming.get, self.sent.put))

    async def next(self, field="type"):
        return (await asyncio.wait_for(self.sent.get(), PATIENCE))[field]


@contextlib.asynccontextmanager
async def running(app):
    lifespan = Exchange(app, "lifespan", first="lifespan.startup")
    assert await lifespan.next() == "lifespan.startup.complete"
    yield
    lifespan.incoming.put_nowait({"type": "lifespan.shutdown"})
    assert await lifespan.next() == "lifespan.shutdown.complete"
    await lifespan.task


@pytest.fixture
def app(node):  # noqa: F811
    app = FastAPI()
    app.add_middleware(hastate.PrimaryMiddleware, instance=node.instance, exempt=["/metrics"])
    app.node, app.entered, app.proceed = node, asyncio.Event(), asyncio.Event()

    @app.get("/metrics")
    @app.get("/")
    def hello():
        return "hello"

    @app.get("/slow")
    @app.post("/slow")
    async def slow():
        app.entered.set()
        await app.proceed.wait()
        async with node.instance.work() as lease:  # as in a program that had no middleware
            return lease.epoch

    @app.get("/conflict")
    async def conflict():
        raise hastate.Conflict("taken")

    @app.get("/stream")
    async def stream():
        async def tokens():
            yield "one"
            await app.proceed.wait()
            node.now += 60  # as after a freeze: nothing has noticed the end of the lease yet
            yield "two"

        return StreamingResponse(tokens())

    @app.get("/events")
    @app.post("/events")
    async def events():
        async def keep_alives():
            while not app.proceed.is_set():
                yield ": idle\n\n"
                await asyncio.sleep(0.01)

        return StreamingResponse(keep_alives(), media_type="text/event-stream")

    @app.websocket("/")
    async def chat(websocket: WebSocket):
        await websocket.accept()
        await websocket.receive_text()
        app.entered.set()
        await app.proceed.wait()
        await websocket.send_text("answer")
        await websocket.receive_text()

    return app


def test_only_the_primary_serves(app):
    async def run():
        async with running(app):
            assert await Exchange(app, "http").next("status") == 503
            assert await Exchange(app, "http", "/metrics").next("status") == 200
            assert await Exchange(app, "websocket", first="websocket.connect").next() == "websocket.close"
            await asyncio.to_thread(app.node.promote, 1)
            assert await Exchange(app, "http").next("status") == 200
            assert await Exchange(app, "http", "/conflict").next("status") == 409

    asyncio.run(run())
    assert [app.node.next_call(), app.node.next_call()] == [("promote", 1), ("demote", 1)]


def test_a_switchover_waits_for_requests(app):
    async def run():
        async with running(app):
            await asyncio.to_thread(app.node.promote, 1)
            slow = Exchange(app, "http", "/slow")
            await app.entered.wait()
            drain = {"mode": pb.DEMOTE_MODE_DRAIN, "deadline_ms": PATIENCE * 1000}
            demotion = asyncio.create_task(asyncio.to_thread(app.node.demote, 1, **drain))
            await asyncio.to_thread(wait_for, lambda: app.node.status().state == pb.INSTANCE_STATE_DRAINING)
            assert await Exchange(app, "http").next("status") == 503
            assert not demotion.done()
            app.proceed.set()
            assert await slow.next("status") == 200
            await demotion

    asyncio.run(run())


def test_the_end_of_the_lease_cancels_requests_and_websockets(app):
    async def run():
        async with running(app):
            await asyncio.to_thread(app.node.promote, 1)
            slow, chat = Exchange(app, "http", "/slow"), Exchange(app, "websocket", first="websocket.connect")
            await app.entered.wait()
            assert await chat.next() == "websocket.accept"
            app.node.now += 60
            assert (await slow.next("status"), await chat.next("code")) == (503, 1013)

    asyncio.run(run())


def test_a_response_is_aborted_before_it_sends_without_a_lease(app):
    async def run():
        async with running(app):
            await asyncio.to_thread(app.node.promote, 1)
            stream = Exchange(app, "http", "/stream")
            assert (await stream.next("status"), await stream.next("body")) == (200, b"one")
            app.proceed.set()
            await asyncio.wait([stream.task])
            assert stream.task.exception()
            assert stream.sent.empty()

    asyncio.run(run())


def test_an_application_without_a_lifespan(node):  # noqa: F811
    async def only_http(scope, receive, send):
        assert scope["type"] == "http"

    async def run():
        async with running(hastate.PrimaryMiddleware(only_http, node.instance)):
            await asyncio.to_thread(node.promote, 1)

    asyncio.run(run())
    assert node.next_call() == ("promote", 1)


def test_only_a_request_that_has_done_nothing_is_invited_to_retry(app):
    async def run():
        async with running(app):
            refused = await Exchange(app, "http", "/slow", method="POST").sent.get()
            assert (refused["status"], dict(refused["headers"])[b"retry-after"]) == (503, b"1")
            await asyncio.to_thread(app.node.promote, 1)
            slow = Exchange(app, "http", "/slow", method="POST")
            await app.entered.wait()
            app.node.now += 60
            canceled = await slow.sent.get()
            headers = dict(canceled["headers"])
            assert (canceled["status"], headers[b"x-should-retry"], headers.get(b"retry-after")) == (
                500,
                b"false",
                None,
            )

    asyncio.run(run())


def test_a_drain_ends_idle_streams_and_waits_for_the_others(app, monkeypatch):
    monkeypatch.setattr(_subscription, "IDLE_AFTER", 0.05)

    async def run():
        async with running(app):
            await asyncio.to_thread(app.node.promote, 1)
            lease = app.node.instance.lease
            idle, working = Exchange(app, "http", "/events"), Exchange(app, "http", "/events", method="POST")
            quiet, asking = (Exchange(app, "websocket", first="websocket.connect") for _ in range(2))
            asking.incoming.put_nowait({"type": "websocket.receive", "text": "question"})
            await app.entered.wait()
            assert [await quiet.next(), await asking.next(), await idle.next("status")] == [
                *["websocket.accept"] * 2,
                200,
            ]
            assert not lease.draining

            await asyncio.to_thread(app.node.promote, 1, draining=True)
            await lease.wait_for_drain()
            assert await quiet.next("code") == 1013
            with pytest.raises(hastate.NotPrimary, match="the stream is idle"):
                await idle.task
            assert await Exchange(app, "http").next("status") == 200  # the gate has sent it before the drain
            assert not working.task.done()
            app.proceed.set()
            assert (await asking.next("text"), await asking.next("code")) == ("answer", 1013)
            await working.task

            await asyncio.to_thread(app.node.promote, 1)  # the switchover is canceled
            assert not lease.draining

    asyncio.run(run())


def test_a_malformed_turn_stops_the_start(node):  # noqa: F811
    app = FastAPI()
    app.add_middleware(hastate.PrimaryMiddleware, instance=node.instance, turns=["POST /chats/{id}"])

    async def run():
        assert "must look like POST:/chats/*" in await Exchange(app, "lifespan", first="lifespan.startup").next(
            "message"
        )

    asyncio.run(run())
