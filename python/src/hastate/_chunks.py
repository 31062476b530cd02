# SPDX-License-Identifier: Apache-2.0
"""How a conversation is stored: contributing/design/conversation-layout.md specifies the layout, which Go shares."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from ._arguments import required
from ._errors import Conflict, Error, LimitExceeded, NotFound
from ._sessions import SessionOperations
from ._steps import Steps
from .v1 import session_pb2 as pb

VERSION = 1
MAX_BYTES, MAX_APPEND_BYTES, MAX_ID_BYTES, MAX_BATCH_OPS = 32 << 20, 15 << 20, 251, 256
CHUNK_BYTES = 64 << 10
LENGTH_BYTES = 4  # follows each item, so that items can be read from the end
BATCH_BYTES = 4 * CHUNK_BYTES  # of new chunks in one log entry
LIST_ABOVE = 4 * CHUNK_BYTES  # a list may bring up to nine chunks more than a reader needs
RENEW_CHUNKS = 32  # in one log entry
STAGED_TTL_MS = MIN_GRACE_MS = 600_000
KEEP_TTL_MS = 50 * 365 * 86_400_000  # stands for no TTL, because a touch cannot remove one
STORED = {"generation": str, "items": int, "bytes": int, "pops": int, "renewed_ms": int}


class Mismatch(Exception):
    """The sessions do not match the head that was read: another writer was faster, or data is missing."""


@dataclass
class Head:
    revision: int  # 0 if the conversation does not exist
    ttl_ms: int
    labels: Mapping[str, str]
    generation: str
    renewed_ms: int
    items: int = 0
    bytes: int = 0
    pops: int = 0

    @property
    def chunks(self) -> int:
        return -(-self.bytes // CHUNK_BYTES)

    @property
    def grace_ms(self) -> int:
        return max(self.ttl_ms // 4, MIN_GRACE_MS)

    @property
    def chunk_ttl_ms(self) -> int:
        return self.ttl_ms and self.ttl_ms + self.grace_ms

    def chunk_id(self, index: int) -> str:
        return f"conv-data/{self.generation}/{index:04}"

    def has_items_of(self, other: Head) -> bool:
        """Whether two heads of a conversation stand for the same items."""
        same_content = (self.generation, self.pops, self.bytes) == (other.generation, other.pops, other.bytes)
        return self.items == other.items and (same_content or not self.items)


def _parse_head(session: pb.Session) -> Head:
    try:
        stored = json.loads(session.value)
        if stored["version"] > VERSION:
            raise Error(f"session {session.id!r} has conversation layout {stored['version']}: upgrade this package")
        fields = {name: required(name, stored[name], kind) for name, kind in STORED.items()}
        head = Head(session.revision, session.ttl_ms, dict(session.labels), **fields)
        if head.items >= 0 and 0 <= head.bytes <= MAX_BYTES:
            return head
    except (ValueError, KeyError, TypeError):
        pass
    raise Error(f"session {session.id!r} is not a conversation")


def read_head(sessions: SessionOperations, head_id: str, deadline: float) -> Steps[Head | None]:
    session = yield from sessions._fetch(head_id, deadline)
    return _parse_head(session) if session else None


def stored_size(items: Sequence[bytes]) -> int:
    return sum(len(required("an item", item, bytes)) + LENGTH_BYTES for item in items)


def encode_items(items: Sequence[bytes]) -> bytes:
    return b"".join(item + len(item).to_bytes(LENGTH_BYTES, "big") for item in items)


def check_size(name: str, size: int, limit: int) -> None:
    if size > limit:
        raise LimitExceeded(f"{name} is {size}, the limit is {limit}", name, limit, size)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class ChunkReader:
    """Reads a conversation's chunks, newest first."""

    def __init__(self, sessions: SessionOperations, head: Head, deadline: float) -> None:
        self._sessions = sessions
        self._head = head
        self._deadline = deadline
        self._listed: dict[str, bytes] = {}

    def read(self, index: int, expected: int) -> Steps[memoryview]:
        """Returns the conversation's bytes in a chunk. The caller needs about `expected`, from its end backward."""
        value = yield from self._fetch(self._head.chunk_id(index), expected)
        want = min(CHUNK_BYTES, self._head.bytes - index * CHUNK_BYTES)
        if len(value) < want:
            raise Mismatch
        return memoryview(value)[:want]

    def _fetch(self, id: str, expected: int) -> Steps[bytes]:
        """Spares a long read most round trips: one list has the ten chunks whose IDs differ in the last digit."""
        if id in self._listed:
            return self._listed[id]
        if expected <= LIST_ABOVE:
            chunk = yield from self._sessions._fetch(id, self._deadline)
            return chunk.value if chunk else b""
        self._listed = yield from self._sessions._fetch_values(id[:-1], self._deadline)
        return self._listed.get(id, b"")


class Attempt:
    """One try of an operation, based on one version of the head."""

    def __init__(self, sessions: SessionOperations, head_id: str, head: Head, deadline: float) -> None:
        self.sessions, self.head_id, self.head, self.deadline = sessions, head_id, head, deadline

    def put(self, id: str, value: bytes, ttl: int) -> pb.SessionOp:
        session = pb.Session(id=id, value=value, ttl_ms=ttl, labels=self.head.labels)
        return pb.SessionOp(put=pb.PutRequest(session=session))

    def touches(self, start: int, stop: int, ttl: int = 0) -> list[pb.SessionOp]:
        return [pb.SessionOp(touch=pb.TouchRequest(id=self.head.chunk_id(i), ttl_ms=ttl)) for i in range(start, stop)]

    def deletes(self, start: int) -> list[pb.SessionOp]:
        return [pb.SessionOp(delete=pb.DeleteRequest(id=self.head.chunk_id(i))) for i in range(start, self.head.chunks)]

    def write(self, ops: list[pb.SessionOp]) -> Steps[int]:
        try:
            return (yield from self.sessions._apply(ops, self.deadline))[0].revision
        except (Conflict, NotFound):
            raise Mismatch from None

    def delete_head(self) -> pb.SessionOp:
        return pb.SessionOp(delete=pb.DeleteRequest(id=self.head_id, if_revision=self.head.revision))

    def mark_cleared(self) -> pb.SessionOp:
        """Has the leader delete the chunks of this generation, which no head may name anymore."""
        marker = pb.Session(id=f"conv-clear/{self.head.generation}", value=b"hastate: cleared conversation")
        return pb.SessionOp(put=pb.PutRequest(session=marker))

    def put_head(self, head: Head) -> pb.SessionOp:
        """Returns the compare-and-set that guards a batch."""
        stored = {"version": VERSION} | {name: getattr(head, name) for name in STORED}
        op = self.put(self.head_id, json.dumps(stored).encode(), head.ttl_ms)
        op.put.if_revision, op.put.if_absent = head.revision, not head.revision
        return op

    def commit(self, head: Head, ops: list[pb.SessionOp]) -> Steps[None]:
        self.head = replace(head, revision=(yield from self.write([self.put_head(head), *ops])))

    def read(self, count: int) -> Steps[tuple[list[bytes], bytes]]:
        """Returns the last items, and the bytes that precede them in their first chunk."""
        index, rest = self.head.chunks, memoryview(b"")
        chunks = ChunkReader(self.sessions, self.head, self.deadline)
        items: list[bytes] = []

        def take(size: int) -> Steps[bytes]:
            nonlocal index, rest
            parts = []
            while size:
                if not rest:
                    index -= 1
                    expected = size + (count - len(items) - 1) * (self.head.bytes // self.head.items)
                    rest = yield from chunks.read(index, expected)
                parts.append(rest[-size:])
                rest, size = rest[:-size], size - len(parts[-1])
            return b"".join(reversed(parts))

        for _ in range(count):
            length = int.from_bytes((yield from take(LENGTH_BYTES)), "big")
            items.append((yield from take(length)))
        return items[::-1], bytes(rest)

    def last(self, count: int) -> Steps[list[bytes]]:
        items, _ = yield from self.read(min(count, self.head.items))
        if items:
            after = yield from read_head(self.sessions, self.head_id, self.deadline)
            if not after or (after.generation, after.pops) != (self.head.generation, self.head.pops):
                raise Mismatch
        return items

    def renew(self) -> Steps[None]:
        """Restarts the chunks' TTLs once half of the grace has passed. The other half allows for clock skew."""
        head = self.head
        if head.ttl_ms and abs(now_ms() - head.renewed_ms) >= head.grace_ms / 2:
            head.renewed_ms = now_ms()
            for start in range(0, head.chunks, RENEW_CHUNKS):
                yield from self.write(self.touches(start, min(start + RENEW_CHUNKS, head.chunks)))

    def append(self, data: bytes, count: int, at: int | None) -> Steps[int]:
        head = self.head
        if at not in (None, head.items):
            raise Conflict(f"the conversation has {head.items} items, not {at}", head.revision, head.items)
        check_size("conversation.bytes", size := head.bytes + len(data), MAX_BYTES)
        if size:
            yield from self.renew()
            ops = yield from self.stage(data)
            yield from self.commit(replace(self.head, items=head.items + count, bytes=size), ops)
        return self.head.items

    def stage(self, data: bytes) -> Steps[list[pb.SessionOp]]:
        """Returns the operations that add data. What does not fit one batch is written first, with a short TTL."""
        head, ops = self.head, []
        done = -head.bytes % CHUNK_BYTES
        if data[:done]:
            fill = pb.AppendRequest(id=head.chunk_id(head.chunks - 1), offset=CHUNK_BYTES - done, data=data[:done])
            ops.append(pb.SessionOp(append=fill))

        def puts(ttl: int) -> list[pb.SessionOp]:
            return [
                self.put(head.chunk_id((head.bytes + at) // CHUNK_BYTES), data[at : at + CHUNK_BYTES], ttl)
                for at in range(done, min(done + BATCH_BYTES, len(data)), CHUNK_BYTES)
            ]

        while len(data) - done > BATCH_BYTES:
            if head.revision:
                yield from self.commit(self.head, puts(STAGED_TTL_MS))
            else:  # no other writer knows this generation
                yield from self.write(puts(STAGED_TTL_MS))
            done += BATCH_BYTES
        ops += self.touches(head.chunks, (head.bytes + done) // CHUNK_BYTES, head.chunk_ttl_ms or KEEP_TTL_MS)
        return ops + puts(head.chunk_ttl_ms)

    def pop(self) -> Steps[bytes | None]:
        head = self.head
        if not head.items:
            return None
        yield from self.renew()
        (item,), rest = yield from self.read(1)
        after = replace(head, items=head.items - 1, bytes=head.bytes - len(item) - LENGTH_BYTES, pops=head.pops + 1)
        ops = self.deletes(after.chunks)
        if rest:
            ops.append(self.put(head.chunk_id(after.chunks - 1), rest, head.chunk_ttl_ms))
        yield from self.commit(after, ops)
        return item

    def clear(self) -> Steps[None]:
        if not self.head.revision:
            return
        if len(ops := self.deletes(0)) < MAX_BATCH_OPS:
            yield from self.write([self.delete_head(), *ops])
            return
        # One batch cannot delete it. The marker has the leader delete whatever this client does not.
        marker = self.mark_cleared()
        yield from self.write([self.delete_head(), marker])
        ops.append(pb.SessionOp(delete=pb.DeleteRequest(id=marker.put.session.id)))
        with suppress(Error, Mismatch):
            for start in range(0, len(ops), MAX_BATCH_OPS):
                yield from self.write(ops[start : start + MAX_BATCH_OPS])
