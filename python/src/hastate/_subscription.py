# SPDX-License-Identifier: Apache-2.0
"""Ends the idle streams that a drain would otherwise wait for."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

from ._protocol import Message, Scope, header
from ._role import Lease

IDLE_AFTER = 2.0  # seconds for which a stream must have carried no data
IDLE_POLL = 0.1


class Subscription:
    """Follows a request that may turn out to have no end of its own: a WebSocket, or a GET of an event stream."""

    def __init__(self, scope: Scope, lease: Lease[Any], end: Callable[[], None]) -> None:
        self._is_get = scope.get("method") == "GET"
        self._lease, self._end = lease, end
        self._sent_at: float | None = None  # None while the client waits for a response
        self._watcher: asyncio.Task[None] | None = None

    def note_sent(self, message: Message) -> None:
        is_event_stream = self._is_get and header(message, b"content-type").startswith(b"text/event-stream")
        if not self._watcher and (is_event_stream or message["type"] == "websocket.accept"):
            self._watcher = asyncio.create_task(self._end_when_idle())
        if self._watcher and not _is_keep_alive(message):
            self._sent_at = time.monotonic()

    def note_received(self, message: Message) -> None:
        if message["type"] == "websocket.receive":
            self._sent_at = None

    def close(self) -> None:
        if self._watcher:
            self._watcher.cancel()

    async def _end_when_idle(self) -> None:
        while True:
            await self._lease.wait_for_drain()
            if self._sent_at is not None and time.monotonic() - self._sent_at >= IDLE_AFTER:
                self._end()
                return
            await asyncio.sleep(IDLE_POLL)


def _is_keep_alive(message: Message) -> bool:
    """Whether a message is a part of an event stream that has only comments."""
    lines = message.get("body", b"").splitlines()
    return message["type"] == "http.response.body" and all(line[:1] in (b"", b":") for line in lines)
