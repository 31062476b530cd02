# SPDX-License-Identifier: Apache-2.0
"""Transactions: writes to conversations that are kept in memory, and then applied in one batch."""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import TypeVar

from ._arguments import deadline_in
from ._chunks import (
    MAX_APPEND_BYTES,
    MAX_BYTES,
    Attempt,
    Head,
    Mismatch,
    check_size,
    encode_items,
    now_ms,
    read_head,
    stored_size,
)
from ._errors import Conflict, Error, NotFound
from ._sessions import SessionOperations
from ._signal import Signal
from ._steps import Backoff, Semaphore, Steps, Wait, awaitable
from .v1 import session_pb2 as pb

T = TypeVar("T")
MAX_LABELS = 16
MAX_RETIRED_CHUNKS = 8  # that a commit deletes itself; it leaves more to the leader
# The transaction of the turn that the running code belongs to. Tasks inherit it.
TURN: ContextVar[Transaction | None] = ContextVar("hastate.turn", default=None)


class Overtaken(Conflict):
    """Another writer has changed items that a transaction depends on."""

    def __init__(self, id: str) -> None:
        super().__init__(f"another writer has changed conversation {id!r} meanwhile")


@dataclass
class Handle:
    """Names a conversation, and says how to create it."""

    id: str
    ttl_ms: int
    labels: Mapping[str, str]
    remembers: bool = False
    """Whether to keep the items in `known`, so that a conversation that has not changed is not read again."""
    known: tuple[Head, list[bytes]] | None = None

    @property
    def head_id(self) -> str:
        return f"conv/{self.id}"

    def new_head(self) -> Head:
        return Head(0, self.ttl_ms, self.labels, secrets.token_hex(16), now_ms())


@dataclass
class Draft:
    """A conversation as a transaction sees it."""

    sessions: SessionOperations
    handle: Handle
    head: Head
    """The stored one that the draft is based on."""
    stored: list[bytes] | None = None
    """All items of that head, once they have been read."""
    items: list[bytes] = field(default_factory=list)
    """These follow the stored items, or replace them."""
    changed: bool = False
    replaced: bool = False
    """No stored item remains."""
    cleared: bool = False
    """Nor do the stored TTL and labels."""
    pinned: bool = False
    """A write depends on the stored items."""

    @property
    def length(self) -> int:
        return len(self.items) + (0 if self.replaced else self.head.items)

    def base(self) -> Head:
        """Returns the head that the items are added to."""
        if self.cleared or not self.head.revision:
            return self.handle.new_head()
        if self.replaced:
            return replace(self.handle.new_head(), ttl_ms=self.head.ttl_ms, labels=self.head.labels)
        return replace(self.head)

    def last(self, count: int, deadline: float) -> Steps[list[bytes]]:
        count = min(count, self.length)
        if (missing := count - len(self.items)) <= 0:
            return self.items[len(self.items) - count :]
        if self.stored is not None:
            return self.stored[-missing:] + self.items
        try:
            stored = yield from Attempt(self.sessions, self.handle.head_id, self.head, deadline).last(missing)
        except Mismatch:
            raise Overtaken(self.handle.id) from None
        if missing == self.head.items:
            self.stored = stored
            self.remember(self.head, stored)
        return stored + self.items

    def remember(self, head: Head, items: list[bytes]) -> None:
        if self.handle.remembers:
            self.handle.known = head, items

    def require(self, length: int | None) -> None:
        if length not in (None, self.length):
            raise Conflict(f"the conversation has {self.length} items, not {length}", self.head.revision, self.length)
        self.pinned |= length is not None and not self.replaced

    def append(self, items: Sequence[bytes], at: int | None = None) -> int:
        check_size("conversation.append_bytes", stored_size(self.items) + stored_size(items), MAX_APPEND_BYTES)
        self.require(at)
        self.items += items
        self.changed = True
        return self.length

    def replace(self, items: Sequence[bytes], at: int | None = None) -> int:
        check_size("conversation.append_bytes", stored_size(items), MAX_APPEND_BYTES)
        self.require(self.length if at is None else at)  # a summary lacks what a faster writer adds
        self.items = list(items)
        self.changed = self.replaced = True
        return self.length

    def clear(self) -> None:
        self.replace([])
        self.cleared = True

    def pop(self, deadline: float) -> Steps[bytes | None]:
        if self.length and not self.items:
            self.replace((yield from self.last(self.length, deadline)), at=self.length)
        return self.items.pop() if self.items else None

    def prepare(self, deadline: float) -> Steps[tuple[Head, list[pb.SessionOp]]]:
        """Returns the next head, and the operations that apply the draft. It first stages large data."""
        old = Attempt(self.sessions, self.handle.head_id, self.head, deadline)
        retired = []
        if self.replaced and self.head.revision:
            retired = old.deletes(0) if self.head.chunks <= MAX_RETIRED_CHUNKS else [old.mark_cleared()]
            if not self.items:
                return self.handle.new_head(), [old.delete_head(), *retired]

        new = Attempt(self.sessions, self.handle.head_id, self.base(), deadline)
        data = encode_items(self.items)
        check_size("conversation.bytes", size := new.head.bytes + len(data), MAX_BYTES)
        if not size:
            return new.head, []
        yield from new.renew()
        writes = yield from new.stage(data)
        if new.head.revision:  # staging has written the head
            self.head = replace(self.head, revision=new.head.revision)
        head = replace(new.head, revision=self.head.revision, items=self.length, bytes=size)
        return head, [new.put_head(head), *writes, *retired]

    def rebase(self, deadline: float) -> Steps[bool]:
        """Reads the head again, and returns whether another writer has changed it."""
        before = self.head
        self.head = (yield from read_head(self.sessions, self.handle.head_id, deadline)) or self.handle.new_head()
        if not self.head.has_items_of(before):
            self.stored = None
            if self.pinned:
                raise Overtaken(self.handle.id)
        return self.head.revision != before.revision


class Transaction:
    """Applies all of its drafts or none. Threads and tasks can share it."""

    def __init__(self, sessions: SessionOperations) -> None:
        self.sessions = sessions
        self.drafts: dict[str, Draft] = {}
        self.committed = self.discarded = False
        self._lock = Semaphore(1)

    def draft(self, handle: Handle, deadline: float) -> Steps[Draft]:
        if handle.id not in self.drafts:
            head = (yield from read_head(self.sessions, handle.head_id, deadline)) or handle.new_head()
            known = handle.known
            stored = known[1] if known and known[0].has_items_of(head) else None if head.items else []
            self.drafts[handle.id] = Draft(self.sessions, handle, head, stored)
        draft = self.drafts[handle.id]
        if not draft.changed:
            draft.handle = handle  # the first write's TTL and labels count, as outside of a transaction
        return draft

    def labels(self) -> dict[str, str]:
        """Returns the labels of the conversations that it has used. Of two values, the first counts."""
        labels: dict[str, str] = {}
        for draft in self.drafts.values():
            labels |= {name: value for name, value in draft.base().labels.items() if name not in labels}
        return dict(list(labels.items())[:MAX_LABELS])

    def use(self, operation: Callable[[Transaction], Steps[T]], deadline: float) -> Steps[T]:
        """Runs an operation on the drafts, or by itself once they are committed."""
        with (yield from self._lock.hold(deadline)):
            if self.committed:
                return (yield from transact(self.sessions, operation, deadline))
            if self.discarded:
                raise Error("the turn that this call belongs to has failed")
            return (yield from operation(self))

    def commit(self, deadline: float, ops: Sequence[pb.SessionOp] = ()) -> Steps[None]:
        """Applies the drafts in one batch with `ops`. Appends follow those of a faster writer."""
        with (yield from self._lock.hold(deadline)):
            self.discarded = True
            drafts, backoff = [draft for draft in self.drafts.values() if draft.changed], Backoff()
            while True:
                try:
                    yield from self._apply(drafts, ops, deadline)
                    self.committed = True
                    return
                except (Conflict, NotFound, Mismatch):
                    moved = False
                    for draft in drafts:
                        moved |= yield from draft.rebase(deadline)
                    if not moved:  # another try would fail in the same way
                        raise Conflict("part of a conversation was deleted or overwritten: clear it") from None
                yield from pause(backoff, deadline, Conflict("other writers keep changing the conversation"))

    def _apply(self, drafts: list[Draft], extra: Sequence[pb.SessionOp], deadline: float) -> Steps[None]:
        ops, heads = list(extra), []
        for draft in drafts:
            head, own = yield from draft.prepare(deadline)
            heads.append(head)
            ops += own
        if ops:
            yield from self.sessions._apply(ops, deadline)
        for draft, head in zip(drafts, heads, strict=True):
            if (kept := [] if draft.replaced else draft.stored) is not None:
                draft.remember(head, kept + draft.items)


def pause(backoff: Backoff, deadline: float, error: Error) -> Steps[None]:
    if time.monotonic() + (delay := backoff.next()) >= deadline:
        raise error
    yield Wait(Signal(), delay)


def current_turn(sessions: SessionOperations, deadline: float) -> Steps[Transaction | None]:
    """Returns the transaction of the running turn, if the sessions are those of its lease."""
    turn = TURN.get()
    if not turn or turn.committed:
        return None
    fence = yield from sessions._fence(deadline)
    return turn if (fence.group, fence.epoch) == (turn.sessions.group, turn.sessions.epoch) else None


def transact(sessions: SessionOperations, operation: Callable[[Transaction], Steps[T]], deadline: float) -> Steps[T]:
    """Runs an operation in the current turn. Without one, it commits it, and repeats it if a writer was faster."""
    if turn := (yield from current_turn(sessions, deadline)):
        return (yield from turn.use(operation, deadline))
    backoff = Backoff()
    while True:
        transaction = Transaction(sessions)
        try:
            result = yield from operation(transaction)
            yield from transaction.commit(deadline)
            return result
        except Overtaken as error:
            yield from pause(backoff, deadline, error)


@contextlib.asynccontextmanager
async def atomically(sessions: SessionOperations) -> AsyncIterator[None]:
    """Makes one commit of a block's writes to conversations, unless they already belong to a turn."""
    deadline = deadline_in(None, sessions._timeout)
    if await awaitable(current_turn)(sessions, deadline):
        yield
        return
    transaction = Transaction(await awaitable(sessions._fence)(deadline))
    token = TURN.set(transaction)
    try:
        yield
        await awaitable(transaction.commit)(deadline_in(None, sessions._timeout))
    finally:
        TURN.reset(token)
