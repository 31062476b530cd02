# SPDX-License-Identifier: Apache-2.0
"""The operations on sessions, shared by Sessions and AsyncSessions."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar

from ._arguments import ID, Duration, deadline_in, required, text_map, to_id
from ._batch import Batch, Result
from ._errors import Fenced, NotFound
from ._pool import Pool
from ._session_watch import watch_sessions
from ._steps import Steps, Stream
from ._types import Change, Session, Usage, to_session
from ._writer import Writer
from .v1 import common_pb2
from .v1 import session_pb2 as pb

PAGE_SIZE = 1000
# The sessions of the lease that the running code works under. Tasks inherit it.
LEASED: ContextVar[SessionOperations | None] = ContextVar("hastate.leased", default=None)


def _level(local: bool) -> common_pb2.ReadLevel:
    return common_pb2.READ_LEVEL_LOCAL if local else common_pb2.READ_LEVEL_LINEARIZABLE


class SessionOperations:
    def __init__(self, pool: Pool, writer: Writer, timeout: float, group: str, epoch: int) -> None:
        self._pool, self._writer, self._timeout = pool, writer, timeout
        self.group, self.epoch = group, required("epoch", epoch, int)
        self._on_fenced: Callable[[Fenced], None] = lambda _: None
        self._current_lease: Callable[[], SessionOperations] | None = None  # set for Instance.sessions

    def _fence(self, deadline: float) -> Steps[SessionOperations]:
        """Returns the sessions whose epoch a write carries. In a server's work, those are its lease's."""
        leased = LEASED.get()
        if not leased or self.epoch or leased.group != self.group:
            return self._current_lease() if self._current_lease else self
        if leased._pool is self._pool:
            return leased
        same_cluster = (yield from self._pool.cluster(deadline)) == (yield from leased._pool.cluster(deadline))
        return leased if same_cluster else self

    def _apply(self, ops: Sequence[pb.SessionOp], deadline: float) -> Steps[Sequence[pb.SessionOpResult]]:
        fence = yield from self._fence(deadline)
        request = pb.PipelineRequest()
        for op in request.items.add(ops=ops).ops:
            target = op.put.session if op.HasField("put") else op.ListFields()[0][1]
            target.group, target.epoch = self.group, fence.epoch
        try:
            return (yield from self._writer.write(request, deadline))
        except Fenced as error:
            fence._on_fenced(error)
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
        labels: Mapping[str, str] | None = None,
        timeout: Duration | None = None,
    ) -> Steps[int]:
        """Appends at `offset` and returns the new end offset.

        Offset 0 creates the session, with `ttl`. Repeating an append succeeds and changes nothing; any other offset
        but the end raises Conflict. `trim_before` drops the bytes before that offset. `labels` are added to those of
        the session, which requires feature level 5.
        """
        batch = Batch().append(id, data, offset=offset, trim_before=trim_before, ttl=ttl, owner=owner, labels=labels)
        return (yield from self._commit(batch, timeout=timeout))[0].end_offset

    def _delete(self, id: ID, *, if_revision: int | None = None, timeout: Duration | None = None) -> Steps[bool]:
        """Deletes a session and returns whether it existed."""
        batch = Batch().delete(id, if_revision=if_revision)
        return (yield from self._commit(batch, timeout=timeout))[0].deleted

    def _delete_prefix(self, prefix: str, *, timeout: Duration | None = None) -> Steps[int]:
        """Deletes the sessions whose IDs start with `prefix`, which must not be empty, and returns their number.

        It is not atomic: after an error some may be gone, and it can be repeated. The timeout applies to each part,
        and the number lacks a part whose response was lost.
        """
        fence = yield from self._fence(deadline_in(timeout, self._timeout))
        request = pb.DeletePrefixRequest(group=self.group, prefix=prefix, epoch=fence.epoch, paged=True)
        deleted = 0
        while True:
            deadline = deadline_in(timeout, self._timeout)
            try:
                part = yield from self._pool.call(
                    "SessionService/DeletePrefix", request, pb.DeletePrefixResponse, deadline
                )
            except Fenced as error:
                fence._on_fenced(error)
                raise
            deleted += part.deleted
            if not part.next_page_token:
                return deleted
            request.page_token = part.next_page_token

    def _touch(self, id: ID, *, ttl: Duration | None = None, timeout: Duration | None = None) -> Steps[int]:
        """Restarts a session's TTL, optionally with a new length, and returns its revision."""
        batch = Batch().touch(id, ttl=ttl)
        return (yield from self._commit(batch, timeout=timeout))[0].revision

    def _get(
        self, id: ID, *, offset: int = 0, local: bool = False, timeout: Duration | None = None
    ) -> Steps[Session | None]:
        """Returns a session, or None. A `local` read works without a quorum but may be stale.

        The value leaves out the bytes before `offset`, and `base_offset` says where it begins.
        """
        session = yield from self._fetch(to_id(id), deadline_in(timeout, self._timeout), local, offset)
        if not session:
            return None
        if offset > session.base_offset:  # a node may ignore the offset
            skip = min(offset - session.base_offset, len(session.value))
            session.value = session.value[skip:]
            session.base_offset += skip
        return to_session(session)

    def _fetch(self, id: str, deadline: float, local: bool = False, offset: int = 0) -> Steps[pb.Session | None]:
        request = pb.PipelineRequest()
        request.items.add(get=pb.GetRequest(group=self.group, id=id, level=_level(local), offset=offset))
        try:
            result = yield from self._pool.pipe(request, deadline, needs_leader=not local)
        except NotFound:
            return None
        return result.get.session

    def _fetch_values(self, prefix: str, deadline: float) -> Steps[dict[str, bytes]]:
        """Returns the values of the few sessions that have a prefix, by ID."""
        request = pb.ListRequest(group=self.group, prefix=prefix)
        values: dict[str, bytes] = {}
        while True:
            page = yield from self._pool.call("SessionService/List", request, pb.ListResponse, deadline)
            values |= {session.id: session.value for session in page.sessions}
            if not page.next_page_token:
                return values
            request.page_token = page.next_page_token

    def _list(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | None = None,
        keys_only: bool = False,
        local: bool = False,
        timeout: Duration | None = None,
    ) -> Stream[Iterable[Session]]:
        """Yields the sessions whose IDs start with `prefix` and that have all `labels`, in order of ID.

        The timeout applies to each page.
        """
        request = pb.FindRequest(
            group=self.group,
            prefix=prefix,
            labels=text_map("labels", labels),
            page_size=PAGE_SIZE,
            keys_only=keys_only,
            level=_level(local),
        )
        # The messages of Find extend those of List, which every node has.
        method = "SessionService/Find" if labels else "SessionService/List"
        while True:
            deadline = deadline_in(timeout, self._timeout)
            page = yield from self._pool.call(method, request, pb.FindResponse, deadline, needs_leader=not local)
            yield map(to_session, page.sessions)
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token

    def _count(
        self,
        prefix: str = "",
        *,
        labels: Mapping[str, str] | None = None,
        local: bool = False,
        timeout: Duration | None = None,
    ) -> Steps[Usage]:
        """Counts the sessions that `list` would yield, and their bytes. The timeout applies to each part."""
        labels = text_map("labels", labels)
        request = pb.CountRequest(group=self.group, prefix=prefix, labels=labels, level=_level(local), paged=True)
        total = Usage(0, 0)
        while True:
            deadline = deadline_in(timeout, self._timeout)
            part = yield from self._pool.call(
                "SessionService/Count", request, pb.CountResponse, deadline, needs_leader=not local
            )
            total = Usage(total.sessions + part.sessions, total.bytes + part.bytes)
            if not part.next_page_token:
                return total
            request.page_token = part.next_page_token

    def _watch(
        self, prefix: str = "", *, after: int = 0, keys_only: bool = False, appends: bool = False
    ) -> Stream[Change]:
        """Yields the current sessions, or the changes `after` a revision, and then every change in order.

        It resumes at another node when one fails. A slow reader may get only the last change of a session.
        `keys_only` leaves out the values. With `appends`, a change that is `appended` has only the new bytes.
        """
        request = pb.WatchSessionsRequest(group=self.group, prefix=prefix, keys_only=keys_only, appends=appends)
        return watch_sessions(self._pool, request, after)
