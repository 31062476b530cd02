# SPDX-License-Identifier: Apache-2.0
"""The operations on sessions, shared by Sessions and AsyncSessions."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from typing import TypeVar

from ._errors import Compacted, Fenced, InvalidArgument, NotFound
from ._pool import Pool
from ._steps import Backoff, Steps, Stream, Wait
from ._types import Change, Session, to_session
from ._writer import Writer
from .v1 import common_pb2
from .v1 import session_pb2 as pb

T = TypeVar("T")
PAGE_SIZE = 1000


def deadline_in(timeout: float | None, default: float) -> float:
    return time.monotonic() + (default if timeout is None else seconds("timeout", timeout))


def seconds(name: str, value: float) -> float:
    if not 0 < value < 1e9:
        raise InvalidArgument(f"{name} must be a positive number of seconds below 1e9, not {value!r}")
    return value


def _required(name: str, value: T, kind: type[T]) -> T:
    """Checks an argument's type. Protobuf would take None for an empty value, which overwrites a session."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} must be {kind.__name__}, not {type(value).__name__}")
    return value


def _ttl_ms(ttl: float | None) -> int:
    return 0 if ttl is None else math.ceil(seconds("ttl", ttl) * 1000)


def _level(local: bool) -> common_pb2.ReadLevel:
    return common_pb2.READ_LEVEL_LOCAL if local else common_pb2.READ_LEVEL_LINEARIZABLE


class SessionOperations:
    def __init__(self, pool: Pool, writer: Writer, timeout: float, group: str, epoch: int) -> None:
        self._pool, self._writer, self._timeout = pool, writer, timeout
        self.group, self.epoch = group, _required("epoch", epoch, int)
        self._on_fenced: Callable[[Fenced], None] | None = None

    def _write(self, op: pb.SessionOp, timeout: float | None) -> Steps[pb.SessionOpResult]:
        try:
            return (yield from self._writer.write(op, deadline_in(timeout, self._timeout)))
        except Fenced as error:
            if self._on_fenced:
                self._on_fenced(error)
            raise

    def _put(
        self,
        id: str,
        value: bytes,
        *,
        if_revision: int | None = None,
        ttl: float | None = None,
        owner: str = "",
        labels: Mapping[str, str] | None = None,
        pointers: Mapping[str, str] | None = None,
        base_offset: int = 0,
        model_digest: str = "",
        adapter: str = "",
        timeout: float | None = None,
    ) -> Steps[int]:
        """Replaces a session and returns its revision.

        With `if_revision`, raises Conflict unless the session has that revision; 0 means that it must not exist.
        The session expires `ttl` seconds after its last write.
        """
        session = pb.Session(
            group=self.group,
            id=id,
            value=_required("value", value, bytes),
            base_offset=base_offset,
            epoch=self.epoch,
            ttl_ms=_ttl_ms(ttl),
            owner=owner,
            labels=labels,
            pointers=pointers,
            model_digest=model_digest,
            adapter=adapter,
        )
        put = pb.PutRequest(session=session, if_revision=if_revision, if_absent=if_revision == 0)
        return (yield from self._write(pb.SessionOp(put=put), timeout)).revision

    def _append(
        self,
        id: str,
        data: bytes,
        *,
        offset: int,
        trim_before: int = 0,
        ttl: float | None = None,
        owner: str = "",
        timeout: float | None = None,
    ) -> Steps[int]:
        """Appends at `offset` and returns the new end offset.

        Offset 0 creates the session, with `ttl`. Repeating an append succeeds and changes nothing; any other offset
        but the end raises Conflict. `trim_before` drops the bytes before that offset.
        """
        append = pb.AppendRequest(
            group=self.group,
            id=id,
            offset=_required("offset", offset, int),
            data=_required("data", data, bytes),
            epoch=self.epoch,
            trim_before=trim_before,
            owner=owner,
            ttl_ms=_ttl_ms(ttl),
        )
        return (yield from self._write(pb.SessionOp(append=append), timeout)).end_offset

    def _delete(self, id: str, *, if_revision: int | None = None, timeout: float | None = None) -> Steps[bool]:
        """Deletes a session and returns whether it existed."""
        if if_revision == 0:  # the API would take it for no condition
            raise InvalidArgument("if_revision must be the revision of an existing session, not 0")
        delete = pb.DeleteRequest(group=self.group, id=id, if_revision=if_revision, epoch=self.epoch)
        return (yield from self._write(pb.SessionOp(delete=delete), timeout)).deleted

    def _touch(self, id: str, *, ttl: float | None = None, timeout: float | None = None) -> Steps[int]:
        """Restarts a session's TTL, optionally with a new length, and returns its revision."""
        touch = pb.TouchRequest(group=self.group, id=id, ttl_ms=_ttl_ms(ttl), epoch=self.epoch)
        return (yield from self._write(pb.SessionOp(touch=touch), timeout)).revision

    def _get(self, id: str, *, local: bool = False, timeout: float | None = None) -> Steps[Session | None]:
        """Returns a session, or None. A `local` read works without a quorum but may be stale."""
        request = pb.GetRequest(group=self.group, id=id, level=_level(local))
        deadline = deadline_in(timeout, self._timeout)
        try:
            reply = yield from self._pool.call(
                "SessionService/Get", request, pb.GetResponse, deadline, needs_leader=not local
            )
        except NotFound:
            return None
        return to_session(reply.session)

    def _list(
        self, prefix: str = "", *, keys_only: bool = False, local: bool = False, timeout: float | None = None
    ) -> Stream[Session]:
        """Yields the sessions whose IDs start with `prefix`, in order of ID. The timeout applies to each page."""
        request = pb.ListRequest(
            group=self.group, prefix=prefix, page_size=PAGE_SIZE, keys_only=keys_only, level=_level(local)
        )
        while True:
            deadline = deadline_in(timeout, self._timeout)
            page = yield from self._pool.call(
                "SessionService/List", request, pb.ListResponse, deadline, needs_leader=not local
            )
            yield from map(to_session, page.sessions)
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    def _watch(self, prefix: str = "", *, after: int = 0) -> Stream[Change]:
        """Yields the current sessions, or the changes `after` a revision, and then every change in order.

        It resumes at another node when one fails. A slow reader may get only the last change of a session.
        """
        cursor = _Cursor(self.group, prefix, after)
        while True:
            try:
                yield from self._pool.follow(
                    "SessionService/WatchSessions", pb.WatchSessionsResponse, cursor.start, cursor.handle
                )
            except Compacted:
                cursor.after = 0
                yield Wait(self._pool.closed, cursor.backoff.next())


class _Cursor:
    """The position of a session watch across streams."""

    def __init__(self, group: str, prefix: str, after: int) -> None:
        self._group, self._prefix = group, prefix
        self.after = after
        self.backoff = Backoff()
        self._reader_has_state = after > 0
        self._resync = False
        # Listed sessions may be newer than where the changes begin. Resuming before them would repeat older states.
        self._listed_to = 0

    def start(self) -> pb.WatchSessionsRequest:
        self._resync, self._listed_to = self._reader_has_state and not self.after, 0
        return pb.WatchSessionsRequest(group=self._group, prefix=self._prefix, after_revision=self.after)

    def handle(self, response: pb.WatchSessionsResponse) -> Stream[Change]:
        if self._resync:
            self._resync = self._reader_has_state = False
            yield Change(resync=True)
        for event in response.events:
            if response.revision:
                self._advance(event.revision)
            else:
                self._listed_to = max(self._listed_to, event.revision)
            self._reader_has_state = True
            yield Change(to_session(event.session), event.deleted, event.expired, revision=self.after)
        if self._advance(response.revision):
            yield Change(revision=self.after)

    def _advance(self, revision: int) -> bool:
        if revision <= self.after or revision < self._listed_to:
            return False
        self.after, self.backoff = revision, Backoff()
        return True
