# SPDX-License-Identifier: Apache-2.0
"""Turns: ASGI requests whose writes and response are one commit. contributing/design/turns.md has the protocol."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
import secrets
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._arguments import deadline_in
from ._chunks import CHUNK_BYTES, check_size
from ._errors import Conflict, Error, InvalidArgument
from ._protocol import Application, Message, Receive, Scope, Send, header
from ._sessions import SessionOperations
from ._steps import Steps, awaitable
from ._transaction import TURN, Transaction
from .v1 import session_pb2 as pb

VERSION = 1
MAX_BODY_BYTES = 32 << 20  # of a request, and of a response
CLIENT_KEY_TTL_MS = 24 * 3_600_000
GATE_KEY_PREFIX, GATE_KEY_TTL_MS = b"hastate-", 3_600_000  # no client can repeat such a request
PART_GRACE_MS = 600_000  # parts are written before their record, and must not expire before it
LAST_EVENT = b"data: [DONE]"  # tells many clients that a stream is complete, so it waits for the commit
_PATTERN = re.compile(r"[A-Z]+:((/(\*|[^/*\s{}]*))+(/\*\*)?|/\*\*)")


class KeyReused(Error):
    def __init__(self) -> None:
        super().__init__("this Idempotency-Key was used for another request")


def key_of(scope: Scope) -> bytes:
    """The IETF draft puts the key in quotes, and most clients do not."""
    return (header(scope, b"idempotency-key") or header(scope, b"x-idempotency-key")).strip(b'"')


def _digest(text: bytes) -> str:
    return hashlib.sha256(text).hexdigest()[:32]


def _compile(pattern: str) -> str:
    if not (isinstance(pattern, str) and _PATTERN.fullmatch(pattern)):
        raise InvalidArgument(
            f"the turn {pattern!r} must look like POST:/chats/*, with * for one segment, or a final ** for any rest"
        )
    return re.escape(pattern).replace(r"/\*\*", "/.*").replace(r"\*", "[^/]*")


def _refuse_hidden_failures(app: object) -> None:
    """Starlette's BaseHTTPMiddleware ends a stream that has failed like a whole one, which would be committed."""
    for _ in range(100):  # more than any chain of middleware
        if any(base.__name__ == "BaseHTTPMiddleware" for base in type(app).__mro__):
            raise InvalidArgument(
                'with turns, add PrimaryMiddleware before any BaseHTTPMiddleware or @app.middleware("http"), '
                "which would hide the failure of a stream from it"
            )
        app = getattr(app, "app", None)


@dataclass
class Response:
    status: int = 0
    headers: list[tuple[bytes, bytes]] = field(default_factory=list)
    body: bytearray = field(default_factory=bytearray)
    sent: int = 0  # how much of the body the client has

    async def send(self, send: Send, *, more: bool) -> None:
        if not self.sent:
            await send({"type": "http.response.start", "status": self.status, "headers": self.headers})
        unsent, self.sent = bytes(self.body[self.sent :]), len(self.body)
        await send({"type": "http.response.body", "body": unsent, "more_body": more})

    def may_stream(self) -> bool:
        """Whether the client can have the body so far, and cannot take it for the whole."""
        has_length = any(name.lower() == b"content-length" for name, _ in self.headers)
        return self.sent < len(self.body) and not has_length and self.body.find(LAST_EVENT, self.sent) < 0


class Record:
    """The session that has the response for one client's key. It may not exist yet."""

    def __init__(self, sessions: SessionOperations, scope: Scope, body: bytes) -> None:
        key = key_of(scope)
        owner = header(scope, b"x-ha-client") or header(scope, b"authorization") or header(scope, b"x-api-key")
        target = scope.get("raw_path") or scope["path"].encode()
        if scope["query_string"]:
            target += b"?" + scope["query_string"]
        self._sessions = sessions
        self._ttl_ms = GATE_KEY_TTL_MS if key.startswith(GATE_KEY_PREFIX) else CLIENT_KEY_TTL_MS
        self.id = "turn/" + _digest(owner + b"\n" + key)
        self.fingerprint = _digest(b"%s %s\n%s" % (scope["method"].encode(), target, body))

    def _deadline(self) -> float:
        return deadline_in(None, self._sessions._timeout)

    def _read(self) -> Steps[Response | None]:
        if not (session := (yield from self._sessions._fetch(self.id, self._deadline()))):
            return None
        line, _, body = session.value.partition(b"\n")
        stored = json.loads(line)
        if stored["version"] != VERSION:
            raise Error(f"session {self.id!r} is no record of a turn that this version can read")
        if stored["request"] != self.fingerprint:
            raise KeyReused
        headers = [(name.encode(), value.encode("latin-1", "replace")) for name, value in stored["headers"]]
        response = Response(stored["status"], [*headers, (b"idempotent-replayed", b"true")], bytearray(body))
        for id in stored.get("parts", ()):
            if not (part := (yield from self._sessions._fetch(id, self._deadline()))):
                raise Error(f"part of the response in session {self.id!r} was deleted")
            response.body += part.value
        return response

    read = awaitable(_read)

    def prepare(self, response: Response, labels: Mapping[str, str]) -> Steps[pb.SessionOp]:
        """Returns the operation that stores a response. It first writes the parts of a large one."""

        def put(id: str, value: bytes, ttl_ms: int) -> pb.SessionOp:
            session = pb.Session(id=id, value=value, labels=labels, ttl_ms=ttl_ms)
            return pb.SessionOp(put=pb.PutRequest(session=session, if_absent=True))

        headers = [[name.decode().lower(), value.decode("latin-1")] for name, value in response.headers]
        stored: dict[str, Any] = {"version": VERSION, "request": self.fingerprint, "status": response.status}
        stored["headers"] = headers
        body = bytes(response.body)
        if len(body) > CHUNK_BYTES // 2:
            for start in range(0, len(body), CHUNK_BYTES):
                id = "turn-data/" + secrets.token_hex(16)
                part = put(id, body[start : start + CHUNK_BYTES], self._ttl_ms + PART_GRACE_MS)
                yield from self._sessions._apply([part], self._deadline())
                stored.setdefault("parts", []).append(id)
            body = b""
        return put(self.id, json.dumps(stored, separators=(",", ":")).encode() + b"\n" + body, self._ttl_ms)


@awaitable
def _commit(transaction: Transaction, record: Record | None, response: Response) -> Steps[Response]:
    """Returns the response that the client gets."""
    ops = [(yield from record.prepare(response, transaction.labels()))] if record else []
    try:
        yield from transaction.commit(deadline_in(None, transaction.sessions._timeout), ops)
    except Conflict:
        # An earlier attempt, whose outcome was unknown, may have been applied meanwhile.
        if record and not response.sent and (earlier := (yield from record._read())):
            return earlier
        raise
    return response


@dataclass
class _Running:
    fingerprint: str
    request_id: bytes  # the same in all of a gate's attempts
    done: asyncio.Event = field(default_factory=asyncio.Event)


class Turns:
    """Runs the requests that match some patterns as turns."""

    def __init__(self, app: Application, patterns: Iterable[str]) -> None:
        self.patterns = [patterns] if isinstance(patterns, str) else list(patterns)
        if self.patterns:
            _refuse_hidden_failures(app)
        self._app = app
        self._matcher = re.compile("|".join(map(_compile, self.patterns)), re.DOTALL)
        self._running: dict[str, _Running] = {}

    def match(self, scope: Scope) -> bool:
        if scope["type"] != "http":
            return False
        # The gate matches the path that it sends, before which a server may have put its root path.
        paths = {scope["path"], scope["path"].removeprefix(scope.get("root_path", ""))}
        return any(self._matcher.fullmatch(f"{scope['method']}:{path}") for path in paths)

    async def serve(self, sessions: SessionOperations, scope: Scope, receive: Receive, send: Send) -> None:
        """Sends a turn's stored response, or else runs it."""
        if not key_of(scope):
            await self._run(Transaction(sessions), None, scope, receive, send)
            return
        if (body := await _read_body(receive)) is None:
            return
        unread: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

        async def receive_again() -> Message:
            return unread.pop() if unread else await receive()

        record = Record(sessions, scope, body)
        async with self._claim(record, header(scope, b"x-ha-request-id")):
            if stored := await record.read():
                await stored.send(send, more=False)
            else:
                await self._run(Transaction(sessions), record, scope, receive_again, send)

    @contextlib.asynccontextmanager
    async def _claim(self, record: Record, request_id: bytes) -> AsyncIterator[None]:
        """Lets one request run with a key. A gate's own repeat waits, because its client has sent only one."""
        while other := self._running.get(record.id):
            if other.fingerprint != record.fingerprint:
                raise KeyReused
            if await record.read():  # only the other one's background tasks still run
                yield
                return
            if not request_id or request_id != other.request_id:
                raise Conflict("a request with this Idempotency-Key is still running")
            await other.done.wait()
        own = self._running[record.id] = _Running(record.fingerprint, request_id)
        try:
            yield
        finally:
            del self._running[record.id]
            own.done.set()

    async def _run(
        self, transaction: Transaction, record: Record | None, scope: Scope, receive: Receive, send: Send
    ) -> None:
        response = Response()
        commit: asyncio.Task[Response] | None = None

        async def send_after_commit(message: Message) -> None:
            nonlocal commit
            if message["type"] == "http.response.start":
                response.status = message["status"]
                response.headers = [(bytes(name), bytes(value)) for name, value in message.get("headers", ())]
                return
            response.body += message.get("body", b"")
            check_size("turn.response_bytes", len(response.body), MAX_BODY_BYTES)
            if message.get("more_body"):
                if response.may_stream():
                    await response.send(send, more=True)
            elif response.status >= 400:
                transaction.discarded = True
                await response.send(send, more=False)
            else:
                # A client that has the last event of a stream may leave at once, which cancels the caller.
                commit = asyncio.create_task(_commit(transaction, record, response))
                await (await asyncio.shield(commit)).send(send, more=False)

        # The extensions for responses, such as sending a file by its path, would bypass the record.
        extensions = {name: value for name, value in scope.get("extensions", {}).items() if "response" not in name}
        token = TURN.set(transaction)
        try:
            await self._app({**scope, "extensions": extensions}, receive, send_after_commit)
        finally:
            TURN.reset(token)
            if commit:
                await asyncio.gather(commit, return_exceptions=True)  # the handler has had its error
            transaction.discarded = True


async def _read_body(receive: Receive) -> bytes | None:
    """Returns None if the client has left."""
    body = bytearray()
    while (message := await receive())["type"] == "http.request":
        body += message.get("body", b"")
        check_size("turn.request_bytes", len(body), MAX_BODY_BYTES)
        if not message.get("more_body"):
            return bytes(body)
    return None
