# SPDX-License-Identifier: Apache-2.0
"""Watches of sessions. All that a client has on one loop share one stream."""

from __future__ import annotations

import collections
import copy
import dataclasses
import heapq
import itertools
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ._connection import Call
from ._errors import Closed, Compacted, Error, from_item
from ._lane import Lane
from ._loops import call_soon
from ._pool import Pool
from ._signal import Signal
from ._steps import Steps, Stream, Task, Wait
from ._types import Change, to_session
from .v1 import session_pb2 as pb

WINDOW = 1 << 20  # bytes of changes that wait for one reader
MAX_ENTRIES = 1024  # in one request
MAX_PROGRESS = 100  # readers that one notice wakes only to report progress; they take turns


class _Arrival(NamedTuple):
    """A notice that waits to be read. Its watches share it, or the garbage collector would hold up the lease."""

    revision: int
    event: pb.SessionEvent | None
    cost: int  # its part of the window


_RESYNC = _Arrival(0, None, 0)


def watch_sessions(pool: Pool, request: pb.WatchSessionsRequest, after: int) -> Stream[Change]:
    lane = pool.lane()
    shared: _SharedStream = lane.watches.get(_SharedStream) or _SharedStream(pool, lane)
    watch = _Watch(request, after)
    shared.add(watch)
    try:
        while True:
            if pool.closed.is_set:
                raise Closed("the client is closed")
            if watch.changes:
                arrival = watch.changes.popleft()
                watch.told = arrival.revision
                shared.consume(watch, arrival.cost)
                yield watch.to_change(arrival)
            elif watch.error:
                raise watch.error
            elif watch.after > watch.told:
                watch.told = watch.after
                yield Change(revision=watch.after)
            else:
                watch.news = Signal()
                yield Wait(watch.news)
    finally:
        call_soon(lane.loop, lambda: shared.remove(watch))  # a finalizer may run this, in any thread


class _Watch:
    """The position of one watch across streams, and what its reader has not taken."""

    __slots__ = (
        "_listed_to",
        "_reader_has_state",
        "_request",
        "_resync",
        "after",
        "changes",
        "consumed",
        "error",
        "id",
        "news",
        "told",
    )

    def __init__(self, request: pb.WatchSessionsRequest, after: int) -> None:
        self.id = 0  # on the current stream
        self.after = after  # all changes up to this revision have arrived
        self.told = after  # the revision that the reader knows
        self.changes: collections.deque[_Arrival] = collections.deque()
        self.consumed = 0  # bytes of the window that the node has not been given back
        self.error: Error | None = None
        self.news = Signal()
        self._request = request
        self._reader_has_state = after > 0
        self._resync = False
        # Listed sessions may be newer than where the changes begin. Resuming before them would repeat older states.
        self._listed_to = 0

    def begin(self, id: int) -> pb.SharedWatchBegin:
        self.id = id
        self.consumed = 0
        self._resync = self._reader_has_state and not self.after
        self._listed_to = 0
        unread = sum(arrival.cost for arrival in self.changes)
        begin = pb.SharedWatchBegin(id=id, watch=self._request, window=max(1, WINDOW - unread))
        begin.watch.after_revision = self.after
        return begin

    def receive(self, arrival: _Arrival) -> None:
        revision, event, _ = arrival
        if self._resync:
            self._resync = self._reader_has_state = False
            self._queue(_RESYNC)
        was_listing = not self.after
        if revision > self.after and revision >= self._listed_to:
            self.after = revision

        if event:
            if not revision:
                self._listed_to = max(self._listed_to, event.revision)
            self._reader_has_state = True
            self._queue(arrival if revision == self.after else arrival._replace(revision=self.after))
        elif was_listing and self.after:
            self._queue(arrival)

    def _queue(self, arrival: _Arrival) -> None:
        self.changes.append(arrival)
        self.news.set()

    def to_change(self, arrival: _Arrival) -> Change:
        event = arrival.event
        if not event:
            return Change(resync=arrival is _RESYNC, revision=arrival.revision)
        session = to_session(event.session)
        if self._request.keys_only and session.value:  # a node may ignore that
            session = dataclasses.replace(session, value=b"")
        return Change(
            session,
            event.deleted,
            event.expired,
            revision=arrival.revision,
            appended=event.appended,
            trim_before=event.trim_before,
        )

    def fail(self, error: Error) -> None:
        self.error = error
        self.news.set()


class _SharedStream:
    """Holds the stream for as long as it has watches."""

    def __init__(self, pool: Pool, lane: Lane) -> None:
        self._pool = pool
        self._lane = lane
        self._ids = itertools.count(1)
        self._watches: set[_Watch] = set()
        self._by_id: dict[int, _Watch] = {}
        self._call: Call | None = None  # once its node has responded
        self._offered: Call | None = None  # until then
        self._unsent: list[pb.SharedWatchRequest] = []
        self._task = Task(lane.loop, self._run())
        lane.watches[_SharedStream] = self

    def add(self, watch: _Watch) -> None:
        self._watches.add(watch)
        self._begin(watch)

    def remove(self, watch: _Watch) -> None:
        self._watches.discard(watch)
        if self._by_id.pop(watch.id, None):
            self._send(pb.SharedWatchRequest(end=[watch.id]))
        if not self._watches:
            self._task.cancel()
            self._retire()

    def consume(self, watch: _Watch, size: int) -> None:
        watch.consumed += size
        if watch.consumed >= WINDOW // 4:
            self._send(pb.SharedWatchRequest(more=[pb.SharedWatchMore(id=watch.id, bytes=watch.consumed)]))
            watch.consumed = 0

    def _retire(self) -> None:
        if self._lane.watches.get(_SharedStream) is self:
            del self._lane.watches[_SharedStream]

    def _begin(self, watch: _Watch) -> None:
        if self._call:  # otherwise its first response does it
            begin = watch.begin(next(self._ids))
            self._by_id[watch.id] = watch
            self._send(pb.SharedWatchRequest(begin=[begin]))

    def _send(self, request: pb.SharedWatchRequest) -> None:
        if not self._unsent:
            self._lane.loop.call_soon(self._flush)
        self._unsent.append(request)

    def _flush(self) -> None:
        unsent, self._unsent = self._unsent, []
        for start in range(0, len(unsent), MAX_ENTRIES):
            merged = pb.SharedWatchRequest()
            for request in unsent[start : start + MAX_ENTRIES]:
                merged.MergeFrom(request)
            # A node takes the ends first, so it would begin a watch that has ended.
            begins = [begin for begin in merged.begin if begin.id in self._by_id]
            if self._call:
                self._call.send(
                    pb.SharedWatchRequest(end=merged.end, begin=begins, more=merged.more).SerializeToString()
                )

    def _run(self) -> Steps[None]:
        try:
            yield from self._pool.follow(
                "SessionService/SharedWatch", pb.SharedWatchResponse, self._start, self._handle
            )
        except Error as error:
            self._retire()
            for watch in self._watches:
                watch.fail(copy.copy(error))

    def _start(self, call: Call) -> None:
        """Begins no watch yet: with thousands, each attempt at a node that is down would take long."""
        self._call, self._offered = None, call
        self._by_id = {}
        self._unsent = []
        call.send(b"")

    def _handle(self, response: pb.SharedWatchResponse) -> Stream[Wait]:
        if not self._call:
            self._call = self._offered
            for watch in self._watches:
                if not watch.error:
                    self._begin(watch)
        for notice in response.notices:
            watches = list(self._known(notice.ids))
            if notice.code:
                self._end(watches, notice)
                continue
            event = notice.event if notice.HasField("event") else None
            arrival = _Arrival(notice.revision, event, notice.bytes)
            for watch in watches:
                watch.receive(arrival)
            if not event:
                if len(watches) > MAX_PROGRESS:
                    watches = heapq.nsmallest(MAX_PROGRESS, watches, key=lambda watch: watch.told)
                for watch in watches:
                    watch.news.set()
        yield from ()

    def _known(self, ids: Iterable[int]) -> Iterator[_Watch]:
        return filter(None, map(self._by_id.get, ids))

    def _end(self, watches: list[_Watch], notice: pb.SharedWatchNotice) -> None:
        for watch in watches:
            del self._by_id[watch.id]
            error = from_item(notice, self._call.connection.address if self._call else "")
            if isinstance(error, Compacted):
                watch.after = 0
                self._begin(watch)
            else:
                watch.fail(error)
