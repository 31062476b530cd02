# SPDX-License-Identifier: Apache-2.0
"""The retries that move a call or a stream from one node to the next."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from google.protobuf.message import Message

from ._connection import Call
from ._errors import (
    Closed,
    Error,
    Interrupted,
    NoLeader,
    OtherCluster,
    PermissionDenied,
    Refused,
    TimedOut,
    Unavailable,
)
from ._exchange import Attempt, Feed, unary
from ._expiry import expiry_of
from ._lane import Lane
from ._loops import Loop, call_soon, current_loop
from ._nodes import Node, Nodes
from ._signal import Signal
from ._steps import Backoff, Semaphore, Steps, Stream, Task, Wait
from ._target import Target
from .v1 import cluster_pb2, session_pb2

M = TypeVar("M", bound=Message)
T = TypeVar("T")
log = logging.getLogger("hastate")

MAX_MESSAGE_BYTES = 4 << 20
MAX_CALLS = 1024  # further ones wait in their callers
MAX_PATIENCE = 8  # the most attempt timeouts that one attempt gets when all nodes are slow
SILENCE = 3  # attempt timeouts without a message after which a stream's node is probed
DISCOVERY_INTERVAL = 10.0

Begin = Callable[[Lane, Node, float], Attempt]  # begins an attempt that has so many seconds


@dataclass
class Doubt:
    """Records whether any attempt of a write may have been applied."""

    maybe_applied: bool = False


class Pool:
    """Uses one node until it fails, and then the next."""

    def __init__(self, target: Target, attempt_timeout: float, discover: bool) -> None:
        self.nodes = Nodes(target)
        self.closed = Signal()
        self._attempt_timeout = attempt_timeout
        self._discovers = discover
        self._lanes: dict[Loop, Lane] = {}
        self._slots = Semaphore(MAX_CALLS)

    def lane(self) -> Lane:
        """Returns the connections for the calling operation."""
        if self.closed.is_set:
            raise Closed("the client is closed")
        loop = current_loop()
        lane = self._lanes.get(loop)
        if not lane:
            for other in list(self._lanes):
                if isinstance(other, asyncio.AbstractEventLoop) and other.is_closed():  # without a shutdown
                    self._close_lane(other)
            lane = self._lanes[loop] = Lane(loop, self.nodes, self._close_lane)
            if self._discovers:
                Task(loop, self._discover(lane))
        return lane

    def _close_lane(self, loop: Loop) -> None:
        if lane := self._lanes.pop(loop, None):
            lane.close()

    def close(self) -> None:
        """Any thread may call it."""
        self.closed.set()
        while self._lanes:
            loop, lane = self._lanes.popitem()
            call_soon(loop, lane.close)

    def forget_parent(self) -> None:
        """Makes a forked process open connections of its own."""
        self._lanes = {}
        self._slots = Semaphore(MAX_CALLS)

    def call(
        self,
        method: str,
        request: Message,
        response: type[M],
        deadline: float,
        *,
        needs_leader: bool = True,
        verify: Callable[[M], object] | None = None,
    ) -> Steps[M]:
        """Retries a unary call across the nodes until the deadline. `verify` may reject a response as Unavailable."""
        return self._retry(self._unary(method, request, response), deadline, None, needs_leader, verify)

    def pipe(
        self,
        request: session_pb2.PipelineRequest,
        deadline: float,
        *,
        doubt: Doubt | None = None,
        needs_leader: bool = True,
    ) -> Steps[session_pb2.PipelineResult]:
        """Is `call` for a request with one write or get."""
        return self._retry(lambda lane, node, _: lane.pipeline(node).submit(request), deadline, doubt, needs_leader)

    def cluster(self, deadline: float) -> Steps[str]:
        """Returns the cluster's ID, and asks for it if no node has responded yet."""
        if not self.nodes.cluster:
            request = cluster_pb2.StatusRequest(only_leader=True)
            yield from self.call("ClusterService/Status", request, cluster_pb2.StatusResponse, deadline)
        return self.nodes.cluster

    def _unary(self, method: str, request: Message, response: type[Message]) -> Begin:
        return lambda lane, node, timeout: unary(
            lane.connection(node),
            method,
            request,
            response,
            cluster=self.nodes.cluster,
            check=self.nodes.check_cluster,
            timeout=timeout,
        )

    def _retry(
        self,
        begin: Begin,
        deadline: float,
        doubt: Doubt | None,
        needs_leader: bool,
        verify: Callable[[Any], object] | None = None,
    ) -> Steps[Any]:
        backoff, patience = Backoff(), self._attempt_timeout
        failures: dict[Node, Unavailable] = {}
        attempts = 0
        slots = self._slots
        if not (yield from slots.acquire(deadline)):
            raise Unavailable(f"timed out behind {MAX_CALLS} other calls")
        try:
            while (left := deadline - time.monotonic()) > 0:
                node = self.nodes.order[0]
                try:
                    # A write to a node that is down or has no leader would leave its outcome unknown for no reason.
                    if needs_leader and (failures or (doubt and not node.healthy)):
                        yield from self._probe(node, min(patience, left))
                    reply = yield from self._attempt(begin, node, min(patience, deadline - time.monotonic()), doubt)
                    if verify:
                        verify(reply)
                    return reply
                except Unavailable as error:
                    if left >= patience or node not in failures or not isinstance(error, TimedOut):
                        failures[node] = error
                    self._blame(node, error)
                self._check_refusals(failures)
                attempts += 1
                if attempts % len(self.nodes.order) == 0:
                    if not any(isinstance(error, NoLeader) for error in failures.values()):
                        patience = self._more_patience(patience, failures)
                    yield Wait(self.closed, min(backoff.next(), deadline - time.monotonic()))
        finally:
            slots.release()
        raise self._timed_out(attempts, failures)

    def _more_patience(self, patience: float, failures: dict[Node, Unavailable]) -> float:
        """An attempt that is cut off at a slow node would have to wait behind all others once more."""
        slow = any(isinstance(error, TimedOut) for error in failures.values())
        return min(2 * patience, MAX_PATIENCE * self._attempt_timeout) if slow else patience

    def _timed_out(self, attempts: int, failures: dict[Node, Unavailable]) -> Unavailable:
        tls = self.nodes.target.tls
        kind = next((k for k in (NoLeader, OtherCluster) if any(isinstance(e, k) for e in failures.values())), None)
        causes = "; ".join(map(str, failures.values())) or "the request was not sent"
        if failures and not (kind or self.nodes.cluster or (tls and tls.cert)):  # a node only closes the socket
            causes += " (if the nodes use TLS, pass a context, or tls with a client certificate)"
        if tls and (expired := expiry_of(tls)):
            causes = f"{expired}: {causes}"
        return (kind or Unavailable)(f"timed out after {attempts} attempts: {causes}")

    def _attempt(self, begin: Begin, node: Node, timeout: float, doubt: Doubt | None = None) -> Steps[Any]:
        if timeout <= 0:
            raise TimedOut(f"{node.address}: no time was left for the request")
        lane, began = self.lane(), time.monotonic()
        attempt = begin(lane, node, timeout)
        try:
            yield Wait(attempt.done, timeout)
        finally:
            if not attempt.done.is_set:
                attempt.cancel()

        error = attempt.error
        if not attempt.done.is_set:
            error = TimedOut(f"{node.address}: no response")
            if timeout >= self._attempt_timeout:  # TCP would take minutes to give up
                lane.disconnect(node, "no response", unless_heard_since=began - SILENCE * self._attempt_timeout)
        if not error:
            return attempt.reply
        if doubt and (isinstance(error, Interrupted) or type(error) is Error):
            doubt.maybe_applied = True
        raise error

    def follow(
        self,
        method: str,
        response: type[M],
        start: Callable[[Call], object],
        handle: Callable[[M], Stream[T]],
        max_silence: Callable[[], float | None] = lambda: None,
    ) -> Stream[T]:
        """Holds a stream to one node after another. `start` sends the request to each of them.

        For a stream with heartbeats, `max_silence` returns after how many seconds a silent node is left.
        """
        backoff, patience = Backoff(), self._attempt_timeout
        failures: dict[Node, Unavailable] = {}
        granted = False
        lane = self.lane()
        while not (lane.closed.is_set or self.closed.is_set):
            node, heard = self.nodes.order[0], False
            feed = Feed(lane.connection(node), method, response, self.nodes.cluster, self.nodes.check_cluster)
            try:
                start(feed.call)
                while True:
                    limit = max_silence() if heard else patience
                    if not feed.ready.is_set:
                        yield Wait(feed.ready, limit or SILENCE * patience)
                    while not feed.ready.is_set:
                        if not heard:
                            patience = min(2 * patience, MAX_PATIENCE * self._attempt_timeout)
                        if limit:
                            raise TimedOut(f"{node.address}: no response")
                        yield from self._probe(node, SILENCE * patience)  # an idle stream is silent too
                        yield Wait(feed.ready, SILENCE * patience)
                    message = feed.read()
                    granted = heard = True
                    backoff, patience = Backoff(), self._attempt_timeout
                    yield from handle(message)
            except Unavailable as error:
                if lane.closed.is_set:
                    break
                failures[node] = error
                self._blame(node, error)
                log.warning("watch failed, resuming at another node: %s", error)
            finally:
                feed.call.cancel()
            if not granted:
                self._check_refusals(failures)
            yield Wait(lane.closed, backoff.next())
        raise Closed("the client or its event loop is closed")

    def _probe(self, node: Node, timeout: float) -> Steps[str]:
        """Returns the leader's address."""
        request = cluster_pb2.StatusRequest(only_leader=True)
        begin = self._unary("ClusterService/Status", request, cluster_pb2.StatusResponse)
        status: cluster_pb2.StatusResponse = yield from self._attempt(begin, node, timeout)
        if not status.leader_id:
            raise NoLeader(f"{node.address} knows no leader: check that a quorum of the nodes is up")
        node.healthy = True
        if self._discovers:
            self.nodes.learn(status.endpoints)
        return status.leader_address

    def _discover(self, lane: Lane) -> Steps[None]:
        """Keeps the voters among the nodes, and the leader first if it responds: that saves each call a step."""
        while not (lane.closed.is_set or self.closed.is_set):
            node = self.nodes.order[0]
            try:
                leader = yield from self._probe(node, SILENCE * self._attempt_timeout)
                lane.drop_former_nodes()
                node = next((other for other in self.nodes.order if other.address == leader), node)
                if node is not self.nodes.order[0]:
                    yield from self._probe(node, self._attempt_timeout)
                    self.nodes.put_first(node)
            except Error as error:
                log.debug("cannot ask for the cluster's members: %s", error)
                if not lane.closed.is_set:
                    self.nodes.put_last(node)
            yield Wait(lane.closed, DISCOVERY_INTERVAL)

    def _blame(self, node: Node, error: Error) -> None:
        if self.closed.is_set:
            raise Closed("the client is closed") from None
        log.debug("attempt failed: %s", error)
        self.nodes.put_last(node)
        if isinstance(error, OtherCluster):  # a new connection looks up the name again
            self.lane().disconnect(node, str(error))

    def _check_refusals(self, failures: dict[Node, Unavailable]) -> None:
        if all(isinstance(failures.get(node), Refused) for node in self.nodes.order):
            raise PermissionDenied("all endpoints refused the request: " + "; ".join(map(str, failures.values())))
