# SPDX-License-Identifier: Apache-2.0
"""PrimaryMiddleware, which makes an ASGI application serve only as the primary."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Awaitable, Callable, Iterable, MutableMapping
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

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]

TRY_AGAIN_LATER = 1013  # a WebSocket's close code
_STATUS: dict[type[Error], int] = {
    NotPrimary: 503,
    Unavailable: 503,
    OutcomeUnknown: 503,
    InvalidArgument: 400,
    NotFound: 404,
    Conflict: 409,
    LimitExceeded: 413,
}


class PrimaryMiddleware:
    """Runs each request and WebSocket in `instance.work()`, and the instance for as long as the application.

    A standby responds with 503. A switchover waits for running requests. When the lease ends, they are canceled and
    can send nothing more. The paths in `exempt`, such as "/metrics", are served by every server.
    """

    def __init__(self, app: Application, instance: Instance[Any], *, exempt: Iterable[str] = ()) -> None:
        self.app = app
        self._instance = instance
        self._exempt = frozenset([exempt] if isinstance(exempt, str) else exempt)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._live(scope, receive, send)
        elif scope["path"] in self._exempt:
            await self.app(scope, receive, send)
        else:
            await self._serve(scope, receive, send)

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        last_sent = ""

        async def send_as_primary(message: Message) -> None:
            nonlocal last_sent
            lease.check()
            last_sent = message["type"]
            await send(message)

        try:
            async with self._instance.work() as lease:
                await self.app(scope, receive, send_as_primary)
        except tuple(_STATUS) as error:
            if scope["type"] == "websocket" and isinstance(error, NotPrimary):
                if last_sent != "websocket.close":
                    with contextlib.suppress(OSError, RuntimeError):  # the client has left
                        await send({"type": "websocket.close", "code": TRY_AGAIN_LATER})
            elif scope["type"] == "http" and not last_sent:
                await _respond(send, error)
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


async def _respond(send: Send, error: Error) -> None:
    status = next(status for kind, status in _STATUS.items() if isinstance(error, kind))
    body = json.dumps({"detail": str(error)}).encode()
    headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
    if status == 503:
        headers.append((b"retry-after", b"1"))
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
