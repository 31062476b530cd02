# SPDX-License-Identifier: Apache-2.0
"""Follows a group's primary, and withdraws one that no node confirms."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import math
import time
from collections.abc import Callable

from ._errors import Error
from ._loops import Loop, call_soon
from ._pool import Pool
from ._signal import Signal
from ._steps import Steps, Stream, Task, Wait
from ._types import Primary, to_primary
from .v1 import group_pb2 as pb

UNCONFIRMED_LEASES = 3  # leaves time for an election, or to move on from a silent node
MIN_LEASE = 1.0
STALE_AFTER = 1.0  # seconds that a wait may be overdue before the buffered messages are dropped

IsCurrent = Callable[[str, pb.Primary], bool]


def watch_primary(pool: Pool, group: str, is_current: IsCurrent) -> Stream[Primary]:
    """All watches of a group on one loop share one stream."""
    lane, key = pool.lane(), (PrimaryWatch, group)
    watch: PrimaryWatch = lane.watches.get(key) or PrimaryWatch(pool, lane.loop, group, is_current)
    lane.watches[key] = watch
    watch.readers += 1

    def leave() -> None:
        watch.readers -= 1
        if not watch.readers:
            watch.task.cancel()
            if lane.watches.get(key) is watch:
                del lane.watches[key]

    told = None
    try:
        while True:
            if watch.error:
                lane.watches.pop(key, None)
                raise copy.copy(watch.error)
            if watch.last and watch.last != told:
                told = watch.last
                yield told
            else:
                yield Wait(watch.news)
    finally:
        call_soon(lane.loop, leave)  # a finalizer may run this, in any thread


class PrimaryWatch:
    def __init__(self, pool: Pool, loop: Loop, group: str, is_current: IsCurrent) -> None:
        self.readers = 0
        self.last: Primary | None = None
        self.error: Error | None = None
        self.news = Signal()
        self.task = Task(loop, self._run())
        self._pool = pool
        self._group = group
        self._is_current = is_current
        self._existed_at = 0
        self._lease = MIN_LEASE
        self._confirmed_at = 0.0

    def _run(self) -> Steps[None]:
        try:
            while True:
                yield from self._follow()
                self._confirmed_at = time.monotonic()  # no node was asked while the loop stood still
        except Error as error:
            self.error = error
            self.news.set()

    def _follow(self) -> Steps[None]:
        """Returns if the loop has stood still, as a blocking client's does between calls."""
        request = pb.WatchRequest(groups=[self._group]).SerializeToString()
        steps = self._pool.follow(
            "GroupService/Watch",
            pb.WatchResponse,
            lambda call: call.send(request, last=True),
            self._handle,
            self._max_silence,
        )
        with contextlib.closing(steps):
            for step in steps:
                if not isinstance(step, Wait):
                    self._publish(step)
                    continue
                for wait in self._wait(step):
                    due = math.inf if wait.timeout is None else time.monotonic() + wait.timeout
                    yield wait
                    if time.monotonic() > due + STALE_AFTER:
                        return

    def _max_silence(self) -> float | None:
        """A lease has several heartbeats. Leaves a silent node while another can still confirm."""
        return self._lease if self.last and self.last.node_id else None

    def _handle(self, response: pb.WatchResponse) -> Stream[Primary]:
        last = self.last
        found = next((p for p in (*response.primaries, response.primary) if p.group == self._group), None)
        if found is None:
            if response.heartbeat and (last is None or response.revision > self._existed_at):
                yield Primary(self._group, epoch=last.epoch if last else 0)
            return
        self._existed_at = max(self._existed_at, response.revision, response.group.revision)
        if not self._is_current(self._group, found):
            return
        self._lease = max(MIN_LEASE, response.group.ttl_ms / 1000 or self._lease)
        self._confirmed_at = time.monotonic()
        current = to_primary(self._group, found, last.gates if last and response.heartbeat else response.gates)
        # A node names no holder, but keeps the phase, when it sees that the lease has run out.
        if not found.node_id and found.phase in (pb.GROUP_PHASE_GRANTED, pb.GROUP_PHASE_SERVING):
            current = _unconfirmed(last if last and last.epoch == found.epoch else current)
        yield current

    def _wait(self, wait: Wait) -> Steps[None]:
        """Waits like `wait`, and withdraws the primary if its time runs out meanwhile."""
        last = self.last
        left = max(0.0, self._confirmed_at + UNCONFIRMED_LEASES * self._lease - time.monotonic())
        ends_in_time = wait.timeout is not None and wait.timeout < left
        if not last or not last.node_id or ends_in_time:
            yield wait
            return
        if left:
            yield Wait(wait.signal, left)
            if wait.signal.is_set:
                return
        self._publish(_unconfirmed(last))
        yield Wait(wait.signal, None if wait.timeout is None else wait.timeout - left)

    def _publish(self, primary: Primary) -> None:
        if primary != self.last:
            self.last = primary
            news, self.news = self.news, Signal()
            news.set()


def _unconfirmed(primary: Primary) -> Primary:
    return dataclasses.replace(primary, node_id="", serving=False, unconfirmed=True)
