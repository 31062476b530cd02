# SPDX-License-Identifier: Apache-2.0
"""LangGraph's threads as conversations: an index, and the segments that it lists."""

from __future__ import annotations

import collections
import hashlib
import secrets
import threading
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

from ._arguments import deadline_in
from ._checkpoint_log import Entry, Segment, Write, merge
from ._sessions import SessionOperations
from ._steps import Semaphore, Steps
from ._transaction import Draft, Handle, Overtaken, Transaction, current_turn, transact
from .v1 import session_pb2 as pb

T = TypeVar("T")
INDEX_PREFIX, SEGMENT_PREFIX = "langgraph/", "langgraph-data/"
DIGEST_LENGTH = 32
MAX_CACHED, MAX_CACHED_BYTES = 512, 128 << 20


def digest(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()[:DIGEST_LENGTH]


@dataclass
class _Cached:
    handle: Handle
    segment: Segment = field(default_factory=Segment)  # stays empty for an index


class Store:
    """Runs operations on threads. It keeps the latest ones in memory, and checks on each use that they are current."""

    def __init__(self, sessions: SessionOperations, ttl_ms: int, labels: Callable[[str], Mapping[str, str]]) -> None:
        self._sessions, self.ttl_ms, self.labels = sessions, ttl_ms, labels
        self._mutex = threading.Lock()  # guards the two below
        self._locks: weakref.WeakValueDictionary[str, Semaphore] = weakref.WeakValueDictionary()
        self._cache: collections.OrderedDict[str, _Cached] = collections.OrderedDict()

    def run(self, key: str, operation: Callable[[Thread], Steps[T]]) -> Steps[T]:
        """Runs one atomic operation on the thread with a digest. LangGraph's concurrent calls take turns."""
        deadline = deadline_in(None, self._sessions._timeout)

        def in_transaction(transaction: Transaction) -> Steps[T]:
            index = yield from transaction.draft(self.cached(INDEX_PREFIX + key).handle, deadline)
            listed = yield from index.last(index.length, deadline)
            return (yield from operation(Thread(self, transaction, index, listed, deadline)))

        with self._mutex:
            lock = self._locks.setdefault(key, Semaphore(1))
        with (yield from lock.hold(deadline)):
            return (yield from transact(self._sessions, in_transaction, deadline))

    def cached(self, id: str) -> _Cached:
        with self._mutex:
            if id not in self._cache:
                memory = sum(cached.segment.memory for cached in self._cache.values())
                while len(self._cache) >= MAX_CACHED or (self._cache and memory > MAX_CACHED_BYTES):
                    memory -= self._cache.popitem(last=False)[1].segment.memory
                self._cache[id] = _Cached(Handle(id, self.ttl_ms, {}, remembers=True))
            self._cache.move_to_end(id)
            return self._cache[id]

    def keys(self) -> Steps[list[str]]:
        """Returns the digests of all threads."""
        sessions, prefix = self._sessions, "conv/" + INDEX_PREFIX
        turn = yield from current_turn(sessions, deadline_in(None, sessions._timeout))
        keys = {id.removeprefix(INDEX_PREFIX) for id in (turn.drafts if turn else ()) if id.startswith(INDEX_PREFIX)}
        request = pb.ListRequest(group=sessions.group, prefix=prefix, keys_only=True, page_size=1000)
        while True:
            deadline = deadline_in(None, sessions._timeout)
            page = yield from sessions._pool.call("SessionService/List", request, pb.ListResponse, deadline)
            keys.update(session.id.removeprefix(prefix) for session in page.sessions)
            if not page.next_page_token:
                return sorted(keys)
            request.page_token = page.next_page_token


class Thread:
    """A thread during one operation. Each item of its index is a namespace's digest, followed by a segment's ID."""

    def __init__(
        self, store: Store, transaction: Transaction, index: Draft, listed: list[bytes], deadline: float
    ) -> None:
        self._store, self._transaction, self._deadline = store, transaction, deadline
        self._index, self.items = index, listed

    def namespaces(self) -> list[str]:
        """Returns their digests."""
        return list(dict.fromkeys(item[:DIGEST_LENGTH].decode() for item in self.items))

    def history(self, namespace: str) -> History:
        """Returns the checkpoints of the namespace with a digest."""
        prefix = namespace.encode()
        return History(self, [item for item in self.items if item.startswith(prefix)])

    def _draft(self, item: bytes) -> Steps[Draft]:
        handle = self._store.cached(SEGMENT_PREFIX + item[DIGEST_LENGTH:].decode()).handle
        return (yield from self._transaction.draft(handle, self._deadline))

    def load(self, item: bytes) -> Steps[Segment]:
        """Returns a segment of the index. One that has expired is empty."""
        draft = yield from self._draft(item)
        records = yield from draft.last(draft.length, self._deadline)
        if not records and not self._index.changed and (yield from self._index.rebase(self._deadline)):
            raise Overtaken(self._index.handle.id)  # it was pruned after the index was read
        cached = self._store.cached(draft.handle.id)
        if cached.segment.records != records[: len(cached.segment.records)]:
            cached.segment = Segment()  # it has records of a turn that has failed
        for record in records[len(cached.segment.records) :]:
            cached.segment.read(record)
        return cached.segment

    def save(self, item: bytes, segment: Segment) -> Steps[None]:
        """Stores the records that were added to a loaded segment."""
        draft = yield from self._draft(item)
        draft.append(segment.records[draft.length :], at=draft.length)
        if self._index.head.ttl_ms:
            self._index.append([])  # restarts its TTL

    def create(self, segment: Segment) -> bytes:
        """Stores a new segment, and returns the item that would list it."""
        id = secrets.token_hex(16)
        cached = self._store.cached(SEGMENT_PREFIX + id)
        cached.segment = segment
        cached.handle.labels = self._index.handle.labels = self._store.labels(segment.thread)
        draft = Draft(self._transaction.sessions, cached.handle, cached.handle.new_head(), stored=[])
        draft.append(segment.records)
        self._transaction.drafts[cached.handle.id] = draft
        return (digest(segment.namespace) + id).encode()

    def relist(self, removed: list[bytes], added: list[bytes]) -> None:
        """Changes the index, unless another writer has changed it."""
        length = len(self.items)
        self.items = [item for item in self.items if item not in removed] + added
        if removed:
            self._index.replace(self.items, at=length)
        else:
            self._index.append(added, at=length)

    def delete(self, item: bytes) -> Steps[None]:
        """Deletes a segment, unless another writer has changed it."""
        draft = yield from self._draft(item)
        draft.replace([], at=draft.length)


class History:
    """The segments of one namespace, which are read from the newest on as far as necessary."""

    def __init__(self, thread: Thread, items: list[bytes]) -> None:
        self._thread, self.items = thread, items
        self.segments: list[Segment] = []  # newest first

    def load_next(self) -> Steps[Segment | None]:
        if len(self.segments) == len(self.items):
            return None
        self.segments.append((yield from self._thread.load(self.items[-1 - len(self.segments)])))
        return self.segments[-1]

    def load_all(self) -> Steps[None]:
        while (yield from self.load_next()):
            pass

    def find(self, id: str | None) -> Steps[tuple[Segment, Entry] | None]:
        """Returns a checkpoint, or without an ID the newest."""
        position = 0
        while position < len(self.segments) or (yield from self.load_next()):
            segment = self.segments[position]
            if entry := segment.entries.get(id or segment.newest):
                return segment, entry
            position += 1
        return None

    def entries(self) -> list[tuple[Segment, Entry]]:
        """Returns the checkpoints that were read, newest first."""
        found = {id: (segment, entry) for segment in self.segments[::-1] for id, entry in segment.entries.items()}
        return [found[id] for id in sorted(found, reverse=True)]

    def writes(self, id: str) -> list[Write]:
        """Returns the writes of a checkpoint that was read. They are in its segment, or in later ones."""
        return merge(write for segment in reversed(self.segments) for write in segment.writes.get(id, ()))
