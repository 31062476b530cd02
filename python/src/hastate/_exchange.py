# SPDX-License-Identifier: Apache-2.0
"""The three ways to use a connection: a single call, an item of the pipeline, and a stream."""

from __future__ import annotations

import collections
import functools
from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from ._connection import Connection
from ._errors import Error, Interrupted, from_item
from ._loops import Loop
from ._signal import Signal
from .v1 import session_pb2 as pb

MAX_PIPELINE_ITEMS = 1024  # in one message
MAX_PIPELINE_BYTES = 1 << 20  # in one message, unless it has a single item
MAX_UNREAD = 1000  # messages of a stream

Check = Callable[[Any], Error | None]  # looks at the header of a response


class Attempt:
    """One try of a request at one node."""

    __slots__ = ("cancel", "done", "error", "reply")

    def __init__(self) -> None:
        self.done = Signal()
        self.reply: Any = None
        self.error: Error | None = None
        self.cancel: Callable[[], object]

    def finish(self, error: Error | None) -> None:
        self.error = self.error or error
        self.done.set()


def unary(
    connection: Connection,
    method: str,
    request: Message,
    response: type[Message],
    *,
    cluster: str,
    check: Check,
    timeout: float,
) -> Attempt:
    attempt = Attempt()

    def receive(data: bytes) -> None:
        attempt.reply = response.FromString(data)
        attempt.error = check(attempt.reply)

    def end(error: Error | None) -> None:
        if not error and attempt.reply is None:
            error = Interrupted(f"{connection.address}: the call ended without a response")
        attempt.finish(error)

    call = connection.begin(method, cluster, receive, end, timeout)
    call.send(request.SerializeToString(), last=True)
    attempt.cancel = call.cancel
    return attempt


class Pipeline:
    """Carries the writes and gets of one connection on one stream. Those that begin together leave together."""

    def __init__(self, loop: Loop, connection: Connection, cluster: str, check: Check) -> None:
        self.ended = False
        self._loop = loop
        self._check = check
        self._address = connection.address
        self._call = connection.begin("SessionService/Pipeline", cluster, self._receive, self._end)
        self._last_id = 0
        self._attempts: dict[int, Attempt] = {}
        self._unsent: dict[int, bytes] = {}  # encoded requests, whose concatenation is one request

    def submit(self, request: pb.PipelineRequest) -> Attempt:
        """Sends a request with one item."""
        self._last_id += 1
        id = request.items[0].id = self._last_id
        if not self._attempts:
            self._call.send(request.SerializeToString())
        else:
            if not self._unsent:
                self._loop.call_soon(self._flush)
            self._unsent[id] = request.SerializeToString()
        attempt = self._attempts[id] = Attempt()
        attempt.cancel = functools.partial(self._forget, id)
        if self.ended:
            attempt.finish(Interrupted(f"{self._address}: the stream ended"))
        return attempt

    def _forget(self, id: int) -> None:
        self._attempts.pop(id, None)
        self._unsent.pop(id, None)

    def _flush(self) -> None:
        unsent, self._unsent = self._unsent, {}
        items: list[bytes] = []
        size = 0
        for item in unsent.values():
            if items and (len(items) == MAX_PIPELINE_ITEMS or size + len(item) > MAX_PIPELINE_BYTES):
                self._call.send(b"".join(items))
                items, size = [], 0
            items.append(item)
            size += len(item)
        if items:
            self._call.send(b"".join(items))

    def _receive(self, data: bytes) -> None:
        response = pb.PipelineResponse.FromString(data)
        if error := self._check(response):
            self._call.cancel()
            self._end(error)
        for result in response.results:
            if attempt := self._attempts.pop(result.id, None):
                attempt.reply = result
                attempt.finish(from_item(result, self._address) if result.code else None)

    def _end(self, error: Error | None) -> None:
        self.ended = True
        attempts, self._attempts = self._attempts, {}
        error = error or Interrupted(f"{self._address}: the stream ended")
        for attempt in attempts.values():
            attempt.finish(type(error)(*error.args))  # each gets a traceback


class Feed:
    """A stream from a node, whose messages wait to be read."""

    def __init__(
        self, connection: Connection, method: str, response: type[Message], cluster: str, check: Check
    ) -> None:
        self.ready = Signal()  # set while `read` has a message or an error
        self.call = connection.begin(method, cluster, self._receive, self._end)
        self._address = connection.address
        self._response = response
        self._check = check
        self._unread: collections.deque[Message] = collections.deque()
        self._error: Error | None = None

    def read(self) -> Any:
        if self._error and not self._unread:
            raise self._error
        message = self._unread.popleft()
        if not (self._unread or self._error):
            self.ready = Signal()
        return message

    def _receive(self, data: bytes) -> None:
        message = self._response.FromString(data)
        error = self._check(message)
        if len(self._unread) == MAX_UNREAD:
            error = Interrupted(f"{self._address}: the stream is not being read")
        if error:
            self.call.cancel()
            self._end(error)
        else:
            self._unread.append(message)
            self.ready.set()

    def _end(self, error: Error | None) -> None:
        if not error or type(error) is Error:  # a fault of this node, such as INTERNAL
            error = Interrupted(f"{self._address}: {error or 'the stream ended'}")
        self._error = error
        self.ready.set()
