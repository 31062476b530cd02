# SPDX-License-Identifier: Apache-2.0
"""Conversations: lists of items on top of sessions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeVar

from ._arguments import ID, Duration, deadline_in, required, text_map, to_id, ttl_ms
from ._chunks import (
    MAX_APPEND_BYTES,
    MAX_BYTES,
    MAX_ID_BYTES,
    Attempt,
    Mismatch,
    check_size,
    encode_items,
    read_head,
    stored_size,
)
from ._errors import Conflict, Error, InvalidArgument
from ._sessions import SessionOperations
from ._steps import Backoff, Steps, awaitable, blocking, done
from ._transaction import Draft, Handle, Transaction, current_turn, pause, transact

T = TypeVar("T")


def _clear_draft(draft: Draft, _deadline: float) -> Steps[None]:
    draft.clear()
    return done(None)


def _keep_draft_options(draft: Draft, _deadline: float) -> Steps[None]:
    draft.cleared = False
    return done(None)


class _ConversationOperations:
    def __init__(
        self,
        sessions: SessionOperations,
        id: ID,
        *,
        ttl: Duration | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> None:
        """Makes no request. The append that creates the conversation fixes its `ttl` and `labels`."""
        self._sessions, self.id = sessions, to_id(id)
        if not 0 < (size := len(required("id", self.id, str).encode())) <= MAX_ID_BYTES:
            raise InvalidArgument(f"a conversation ID has 1 to {MAX_ID_BYTES} bytes, not {size}")
        self._handle = Handle(self.id, ttl_ms(ttl), text_map("labels", labels))

    def _draft(self, edit: Callable[[Draft, float], Steps[T]], deadline: float) -> Steps[T]:
        def operation(transaction: Transaction) -> Steps[T]:
            return (yield from edit((yield from transaction.draft(self._handle, deadline)), deadline))

        return (yield from transact(self._sessions, operation, deadline))

    def _run(
        self,
        direct: Callable[[Attempt], Steps[T]],
        in_turn: Callable[[Draft, float], Steps[T]],
        timeout: Duration | None,
    ) -> Steps[T]:
        deadline, backoff, failed_at = deadline_in(timeout, self._sessions._timeout), Backoff(), 0
        if (yield from current_turn(self._sessions, deadline)):
            return (yield from self._draft(in_turn, deadline))
        head_id = self._handle.head_id
        while True:
            head = (yield from read_head(self._sessions, head_id, deadline)) or self._handle.new_head()
            try:
                return (yield from direct(Attempt(self._sessions, head_id, head, deadline)))
            except Mismatch:
                if head.revision == failed_at != 0:
                    raise Error(f"part of conversation {self.id!r} was deleted or overwritten: clear it") from None
                failed_at = head.revision
            yield from pause(backoff, deadline, Conflict(f"other writers keep changing conversation {self.id!r}"))

    def _append(self, *items: bytes, at: int | None = None, timeout: Duration | None = None) -> Steps[int]:
        """Adds all items or none, and returns the new length. Without items it only restarts the TTL.

        With `at`, raises Conflict unless the conversation has that length, which makes the call safe to repeat.
        """
        check_size("conversation.append_bytes", stored_size(items), MAX_APPEND_BYTES)
        return self._run(
            lambda attempt: attempt.append(encode_items(items), len(items), at),
            lambda draft, _: done(draft.append(items, at)),
            timeout,
        )

    def _replace(self, *items: bytes, at: int | None = None, timeout: Duration | None = None) -> Steps[None]:
        """Replaces all items in one step, and keeps the TTL and the labels.

        With `at`, raises Conflict unless the conversation has that length, so that no newer item is lost.
        """
        deadline = deadline_in(timeout, self._sessions._timeout)
        yield from self._draft(lambda draft, _: done(draft.replace(items, at)), deadline)

    def _items(self, last: int | None = None, *, timeout: Duration | None = None) -> Steps[list[bytes]]:
        """Returns all items, or up to `last` of the newest, oldest first."""
        if (count := MAX_BYTES if last is None else last) < 0:
            raise InvalidArgument(f"the number of items must not be negative, but is {last}")
        return self._run(lambda attempt: attempt.last(count), lambda draft, until: draft.last(count, until), timeout)

    def _length(self, *, timeout: Duration | None = None) -> Steps[int]:
        """Returns the number of items."""
        return self._run(lambda attempt: done(attempt.head.items), lambda draft, _: done(draft.length), timeout)

    def _pop(self, *, timeout: Duration | None = None) -> Steps[bytes | None]:
        """Removes and returns the newest item, or None."""
        return self._run(Attempt.pop, Draft.pop, timeout)

    def _clear(self, *, timeout: Duration | None = None) -> Steps[None]:
        """Deletes the conversation."""
        return self._run(Attempt.clear, _clear_draft, timeout)

    def _keep_options(self) -> Steps[None]:
        """Keeps the stored TTL and labels, although the current transaction has cleared the conversation."""
        return self._draft(_keep_draft_options, deadline_in(None, self._sessions._timeout))


class Conversation(_ConversationOperations):
    """A list of items that survives failovers. Each call is atomic, and carries the epoch of its Sessions.

    In a turn, its writes take effect together with the response.
    """

    append = blocking(_ConversationOperations._append)
    replace = blocking(_ConversationOperations._replace)
    items = blocking(_ConversationOperations._items)
    length = blocking(_ConversationOperations._length)
    pop = blocking(_ConversationOperations._pop)
    clear = blocking(_ConversationOperations._clear)


class AsyncConversation(_ConversationOperations):
    """Conversation for asyncio. A write that is canceled may still be applied."""

    append = awaitable(_ConversationOperations._append)
    replace = awaitable(_ConversationOperations._replace)
    items = awaitable(_ConversationOperations._items)
    length = awaitable(_ConversationOperations._length)
    pop = awaitable(_ConversationOperations._pop)
    clear = awaitable(_ConversationOperations._clear)
