# SPDX-License-Identifier: Apache-2.0
"""PrimaryMiddleware, which makes an ASGI application serve only as the primary."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable
from typing import Any

from ._errors import (
    Conflict,
    Error,
    InvalidArgument,
    LimitExceeded,
    NotFound,
    NotPrimary,
    OutcomeUnknown,
    Unavailable,
)
from ._instance import Instance
from ._protocol import Application, Message, Receive, Scope, Send
from ._role import log
from ._subscription import Subscription
from ._turns import KeyReused, Turns, key_of

TRY_AGAIN_LATER = 1013  # a WebSocket's close code
_STATUS: dict[type[Error], int] = {
    NotPrimary: 503,
    Unavailable: 503,
    OutcomeUnknown: 503,
    InvalidArgument: 400,
    NotFound: 404,
    Conflict: 409,
    LimitExceeded: 413,
    KeyReused: 422,
}


class PrimaryMiddleware:
    """Runs each request and WebSocket in `instance.work()`, and the instance for as long as the application.

    A standby responds with 503. A switchover waits for running requests, but ends idle event streams and WebSockets.
    When the lease ends, requests are canceled and can send nothing more. The paths in `exempt`, such as "/metrics",
    are served by every server.

    A request that matches one of `turns`, such as "POST:/chats/*", is a turn. Its writes to conversations are committed
    together with its response, and an exception or a status from 400 on discards them. A repeat with the same
    Idempotency-Key gets the stored response. A gate supplies that key, and repeats the request if the primary is lost.
    """

    def __init__(
        self, app: Application, instance: Instance[Any], *, exempt: Iterable[str] = (), turns: Iterable[str] = ()
    ) -> None:
        self.app = app
        self._instance = instance
        self._exempt = frozenset([exempt] if isinstance(exempt, str) else exempt)
        # Frameworks create a middleware during the lifespan call, where a server would hide an exception.
        self._mistake: Error | None = None
        try:
            self._turns = Turns(app, turns)
            if self._turns.patterns and instance._server:
                raise Error("the instance has started before its turns were known: let the middleware start it")
            instance._role.turns += self._turns.patterns
        except Error as error:
            self._mistake = error

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._mistake:
            if scope["type"] != "lifespan":
                raise self._mistake
            await receive()
            await send({"type": "lifespan.startup.failed", "message": str(self._mistake)})
        elif scope["type"] == "lifespan":
            await self._live(scope, receive, send)
        elif scope["path"] in self._exempt and not self._turns.match(scope):
            await self.app(scope, receive, send)
        else:
            await self._serve(scope, receive, send)

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        last_sent, began = "", False
        is_turn = self._turns.match(scope)

        async def send_as_primary(message: Message) -> None:
            nonlocal last_sent
            lease.check()
            last_sent = message["type"]
            if not is_turn:
                subscription.note_sent(message)
            await send(message)

        async def receive_and_note() -> Message:
            message = await receive()
            subscription.note_received(message)
            return message

        def end_idle_stream() -> None:
            work._interruption._interrupt("this server is draining, and the stream is idle")

        try:
            async with (work := self._instance.work()) as lease:
                began = True
                with contextlib.closing(Subscription(scope, lease, end_idle_stream)) as subscription:
                    if is_turn:
                        await self._turns.serve(lease.sessions, scope, receive, send_as_primary)
                    else:
                        await self.app(scope, receive_and_note, send_as_primary)
        except tuple(_STATUS) as error:
            if scope["type"] == "websocket" and isinstance(error, NotPrimary):
                if last_sent != "websocket.close":
                    with contextlib.suppress(OSError, RuntimeError):  # the client has left
                        await send({"type": "websocket.close", "code": TRY_AGAIN_LATER})
            elif scope["type"] == "http" and not last_sent:
                has_record = is_turn and bool(key_of(scope))
                await _respond(send, error, not began or has_record or scope["method"] in ("GET", "HEAD"), has_record)
            else:
                raise  # the server aborts the connection, so that the client cannot take a part for the whole

    async def _live(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Starts the instance after the application's own startup, and stops it before its shutdown."""
        asked = False
        async with contextlib.AsyncExitStack() as running:

            async def receive_order() -> Message:
                nonlocal asked
                asked = True
                message = await receive()
                if message["type"] == "lifespan.shutdown":
                    await running.aclose()
                return message

            async def send_result(message: Message) -> None:
                if message["type"] == "lifespan.startup.complete" and not self._instance._server:
                    try:
                        await running.enter_async_context(self._instance)
                    except Error as error:
                        message = {"type": "lifespan.startup.failed", "message": str(error)}
                await send(message)

            try:
                await self.app(scope, receive_order, send_result)
            except Exception:
                if asked:
                    raise
            if not asked:  # the application has no lifespan, as in Django
                for _ in ("startup", "shutdown"):
                    await send_result({"type": (await receive_order())["type"] + ".complete"})


async def _respond(send: Send, error: Error, repeatable: bool, has_record: bool) -> None:
    """Invites a retry only if the request is repeatable. A gate itself repeats a turn that has a record."""
    status = next(status for kind, status in _STATUS.items() if isinstance(error, kind))
    detail, headers = str(error), []
    if isinstance(error, LimitExceeded):  # its advice is for the operator
        log.warning("a request has exceeded a limit: %s", error)
        detail = "the request needs more space than this server allows"
    if not repeatable:
        headers.append((b"x-should-retry", b"false"))  # the SDKs of OpenAI and Anthropic retry 409 and 5xx
        if status == 503:
            status, detail = 500, f"{detail}: the request may have had an effect"
    if status == 503:
        headers.append((b"retry-after", b"1"))
        if has_record:
            headers.append((b"x-hastate-repeat", b"1"))
    body = json.dumps({"detail": detail}).encode()
    headers += [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
