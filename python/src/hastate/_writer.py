# SPDX-License-Identifier: Apache-2.0
"""Exactly-once writes: each gets a request ID, and the cluster answers a retry with the first attempt's result."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Sequence

from ._errors import ClientExpired, Conflict, Error, Fenced, LimitExceeded, NotFound, OutcomeUnknown, Unavailable
from ._pool import MAX_MESSAGE_BYTES, Doubt, Pool
from ._steps import Semaphore, Steps, Wait
from .v1 import session_pb2 as pb

MAX_IN_FLIGHT = 128  # further writes wait in their callers
MAX_REGISTRATIONS = 4  # for one write
RELEASE_TIMEOUT = 0.5


class _Registration:
    """One client ID and its sequence numbers."""

    def __init__(self, client: int, window: int) -> None:
        self.client, self._window = client, window
        self._lock = threading.RLock()
        self.last = 0
        self.pending: dict[int, None] = {}  # in ascending order

    def begin(self, item: pb.PipelineItem) -> int:
        """Gives an item the next request ID, and returns its number. That is 0 while the cluster has no room."""
        with self._lock:
            oldest = next(iter(self.pending), self.last + 1)
            if self.last + 1 - oldest >= self._window:
                return 0
            self.last += 1
            self.pending[self.last] = None
            request_id = item.request
            request_id.client = self.client
            request_id.seq = self.last
            request_id.acked_below = oldest
            return self.last

    def end(self, seq: int) -> None:
        with self._lock:
            del self.pending[seq]


class Writer:
    def __init__(self, pool: Pool, name: str) -> None:
        self._pool, self._name = pool, name
        self.reset()

    def reset(self) -> None:
        """Begins without a client ID. A forked process must not use that of its parent."""
        self._slots, self._registering = Semaphore(MAX_IN_FLIGHT), Semaphore(1)
        self._registration: _Registration | None = None

    def write(self, request: pb.PipelineRequest, deadline: float) -> Steps[Sequence[pb.SessionOpResult]]:
        if (size := request.ByteSize()) > MAX_MESSAGE_BYTES:
            message = f"the request has {size} bytes, the limit is {MAX_MESSAGE_BYTES}"
            raise LimitExceeded(message, "bytes of a message", MAX_MESSAGE_BYTES, size)
        if not (yield from self._slots.acquire(deadline)):
            raise Unavailable(f"timed out behind {MAX_IN_FLIGHT} other writes")
        try:
            for _ in range(MAX_REGISTRATIONS):
                try:
                    registration = self._registration or (yield from self._register(deadline))
                    return (yield from self._send(registration, request, deadline))
                except ClientExpired:  # nothing was applied, so a new client ID is safe
                    continue
            raise Unavailable("the cluster keeps dropping this client's ID: it has too many writers")
        finally:
            self._slots.release()

    def _send(
        self, registration: _Registration, request: pb.PipelineRequest, deadline: float
    ) -> Steps[Sequence[pb.SessionOpResult]]:
        while not (seq := registration.begin(request.items[0])):
            if time.monotonic() >= deadline:
                raise Unavailable("timed out behind an earlier write that has no response yet")
            yield Wait(self._pool.closed, 0.02)
        doubt = Doubt()
        try:
            return (yield from self._pool.pipe(request, deadline, doubt=doubt)).results
        except (Conflict, Fenced, NotFound):
            raise  # the state machine decides these after deduplication, so they hold for all attempts
        except Error as error:
            if isinstance(error, ClientExpired) and self._registration is registration:
                self._registration = None
            if doubt.maybe_applied:
                raise OutcomeUnknown(f"the write may have been applied, so read the session back: {error}") from error
            raise
        finally:
            registration.end(seq)

    def _register(self, deadline: float) -> Steps[_Registration]:
        if not (yield from self._registering.acquire(deadline)):
            raise Unavailable("timed out waiting for the cluster to register this client")
        try:
            if not (registration := self._registration):
                request = pb.OpenClientRequest(name=self._name)
                reply = yield from self._pool.call(
                    "SessionService/OpenClient", request, pb.OpenClientResponse, deadline
                )
                registration = self._registration = _Registration(reply.client, reply.window)
            return registration
        finally:
            self._registering.release()

    def release(self) -> Steps[None]:
        """Frees the client ID, unless a write is in flight. The cluster would otherwise keep it for an hour."""
        registration = self._registration
        if registration and not registration.pending:
            self._registration = None
            request = pb.CloseClientRequest(client=registration.client, last_seq=registration.last)
            deadline = time.monotonic() + RELEASE_TIMEOUT
            with contextlib.suppress(Error):
                yield from self._pool.call("SessionService/CloseClient", request, pb.CloseClientResponse, deadline)
