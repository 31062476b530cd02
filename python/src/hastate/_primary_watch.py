# SPDX-License-Identifier: Apache-2.0
"""Follows a group's primary, and withdraws one that no node confirms."""

from __future__ import annotations

import contextlib
import dataclasses
import time
from collections.abc import Callable

from ._pool import Pool
from ._steps import Stream, Wait
from ._types import Primary, to_primary
from .v1 import group_pb2 as pb

STALE_AFTER = 1.0  # seconds that a reader may take before buffered messages are dropped
UNCONFIRMED_LEASES = 3  # leaves time for an election, or to move on from a silent node
MIN_LEASE = 1.0


class _SlowReader(Exception):
    """Restarts a watch, whose buffered messages are stale."""


class PrimaryWatch:
    def __init__(self, pool: Pool, group: str, is_current: Callable[[str, pb.Primary], bool]) -> None:
        self._pool = pool
        self._group = group
        self._is_current = is_current
        self._last: Primary | None = None
        self._existed_at = 0
        self._lease = MIN_LEASE
        self._confirmed_at = 0.0

    def run(self) -> Stream[Primary]:
        request = pb.WatchRequest(groups=[self._group])
        while True:
            steps = self._pool.follow(
                "GroupService/Watch", pb.WatchResponse, lambda: request, self._handle, self._max_silence
            )
            with contextlib.suppress(_SlowReader), contextlib.closing(steps):
                for step in steps:
                    if isinstance(step, Wait):
                        yield from self._wait(step)
                    else:
                        yield from self._send(step)
            self._confirmed_at = time.monotonic()  # no node was asked while the reader was away

    def _max_silence(self) -> float | None:
        """A lease has several heartbeats. Leaves a silent node while another can still confirm."""
        return self._lease if self._last and self._last.node_id else None

    def _handle(self, response: pb.WatchResponse) -> Stream[Primary]:
        last = self._last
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

    def _wait(self, wait: Wait) -> Stream[Primary]:
        """Waits like `wait`, and withdraws the primary if its time runs out meanwhile."""
        last = self._last
        left = max(0.0, self._confirmed_at + UNCONFIRMED_LEASES * self._lease - time.monotonic())
        ends_in_time = wait.timeout is not None and wait.timeout < left
        if not last or not last.node_id or ends_in_time:
            yield wait
            return
        if left:
            yield Wait(wait.signal, left)
            if wait.signal.is_set:
                return
        yield from self._send(_unconfirmed(last))
        yield Wait(wait.signal, None if wait.timeout is None else wait.timeout - left)

    def _send(self, primary: Primary) -> Stream[Primary]:
        if primary == self._last:
            return
        self._last = primary
        since = time.monotonic()
        yield primary
        if time.monotonic() - since > STALE_AFTER:
            raise _SlowReader


def _unconfirmed(primary: Primary) -> Primary:
    return dataclasses.replace(primary, node_id="", serving=False, unconfirmed=True)
