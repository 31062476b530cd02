# SPDX-License-Identifier: Apache-2.0
"""The operations on sessions, shared by Sessions and AsyncSessions."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from ._arguments import ID, Duration, deadline_in, required, to_id
from ._batch import Batch, Result
from ._errors import Compacted, Fenced, NotFound
from ._pool import Pool
from ._steps import Backoff, Steps, Stream, Wait
from ._types import Change, Session, to_session
from ._writer import Writer
from .v1 import common_pb2
from .v1 import session_pb2 as pb

PAGE_SIZE = 1000


def _level(local: bool) -> common_pb2.ReadLevel:
    return common_pb2.READ_LEVEL_LOCAL if local else common_pb2.READ_LEVEL_LINEARIZABLE


class SessionOperations:
    def __init__(self, pool: Pool, writer: Writer, timeout: float, group: str, epoch: int) -> None:
        self._pool, self._writer, self._timeout = pool, writer, timeout
        self.group, self.epoch = group, required("epoch", epoch, int)
        self._on_fenced: Callable[[Fenced], None] | None = None

    def _apply(self, ops: Sequence[pb.SessionOp], deadline: float) -> Steps[Sequence[pb.SessionOpResult]]:
        request = pb.BatchRequest(ops=ops)
        for op in request.ops:
            target = op.put.session if op.HasField("put") else op.ListFields()[0][1]
            target.group, target.epoch = self.group, self.epoch
        try:
            return (yield from self._writer.write(request, deadline))
        except Fenced as error:
            if self._on_fenced:
                self._on_fenced(error)
            raise

    def _commit(self, batch: Batch, *, timeout: Duration | None = None) -> Steps[list[Result]]:
        """Applies all writes of a batch or none, and returns their results in order."""
        if not required("batch", batch, Batch)._ops:
            return []
        results = yield from self._apply(batch._ops, deadline_in(timeout, self._timeout))
        return [Result(result.revision, result.end_offset, result.deleted) for result in results]

    def _put(
        self,
        id: ID,
        value: bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
        owner: str = "",
        labels: Mapping[str, str] | None = None,
        pointers: Mapping[str, str] | None = None,
        base_offset: int = 0,
        model_digest: str = "",
        adapter: str = "",
        timeout: Duration | None = None,
    ) -> Steps[int]:
        """Replaces a session and returns its revision.

        With `if_revision`, raises Conflict unless the session has that revision; 0 means that it must not exist.
        The session expires `ttl` seconds after its last write.
        """
        batch = Batch().put(
            id,
            value,
            if_revision=if_revision,
            ttl=ttl,
            owner=owner,
            labels=labels,
            pointers=pointers,
            base_offset=base_offset,
            model_digest=model_digest,
            adapter=adapter,
        )
        return (yield from self._commit(batch, timeout=timeout))[0].revision

    def _append(
        self,
        id: ID,
        data: bytes,
        *,
        offset: int,
        trim_before: int = 0,
        ttl: Duration | None = None,
        owner: str = "",
        timeout: Duration | None = None,
    ) -> Steps[int]:
        """Appends at `offset` and returns the new end offset.

        Offset 0 creates the session, with `ttl`. Repeating an append succeeds and changes nothing; any other offset
        but the end raises Conflict. `trim_before` drops the bytes before that offset.
        """
        batch = Batch().append(id, data, offset=offset, trim_before=trim_before, ttl=ttl, owner=owner)
        return (yield from self._commit(batch, timeout=timeout))[0].end_offset

    def _delete(self, id: ID, *, if_revision: int | None = None, timeout: Duration | None = None) -> Steps[bool]:
        """Deletes a session and returns whether it existed."""
        batch = Batch().delete(id, if_revision=if_revision)
        return (yield from self._commit(batch, timeout=timeout))[0].deleted

    def _touch(self, id: ID, *, ttl: Duration | None = None, timeout: Duration | None = None) -> Steps[int]:
        """Restarts a session's TTL, optionally with a new length, and returns its revision."""
        batch = Batch().touch(id, ttl=ttl)
        return (yield from self._commit(batch, timeout=timeout))[0].revision

    def _get(self, id: ID, *, local: bool = False, timeout: Duration | None = None) -> Steps[Session | None]:
        """Returns a session, or None. A `local` read works without a quorum but may be stale."""
        session = yield from self._fetch(to_id(id), deadline_in(timeout, self._timeout), local)
        return to_session(session) if session else None

    def _fetch(self, id: str, deadline: float, local: bool = False) -> Steps[pb.Session | None]:
        request = pb.GetRequest(group=self.group, id=id, level=_level(local))
        try:
            reply = yield from self._pool.call(
                "SessionService/Get", request, pb.GetResponse, deadline, needs_leader=not local
            )
        except NotFound:
            return None
        return reply.session

    def _list(
        self, prefix: str = "", *, keys_only: bool = False, local: bool = False, timeout: Duration | None = None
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
