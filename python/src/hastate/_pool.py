# SPDX-License-Identifier: Apache-2.0
"""Connections to the nodes, and the retries that move a call or a stream from one node to the next."""

from __future__ import annotations

import logging
import os
import queue
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import grpc
from google.protobuf.message import Message

from ._errors import (
    Closed,
    Error,
    Interrupted,
    InvalidArgument,
    NoLeader,
    OtherCluster,
    PermissionDenied,
    Refused,
    TimedOut,
    Unavailable,
    from_rpc,
)
from ._expiry import expiry_of
from ._steps import Backoff, Signal, Steps, Stream, Wait
from ._target import TLS, Target
from .v1 import cluster_pb2

M = TypeVar("M", bound=Message)
T = TypeVar("T")
log = logging.getLogger("hastate")

MAX_MESSAGE_BYTES = 4 << 20
DEADLINE_GRACE = 1.0  # seconds that gRPC gets to report a deadline itself
MAX_PATIENCE = 8  # the most attempt timeouts that one attempt gets when all nodes are slow
SILENCE = 3  # attempt timeouts without a message after which a stream's node is probed
RELOAD_INTERVAL = 1.0  # seconds between checks for renewed TLS files
CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 3000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_receive_message_length", 2 * MAX_MESSAGE_BYTES),
)


@dataclass(eq=False)
class Node:
    address: str
    channel: grpc.Channel | None = None  # opened on first use, so that an unused client survives a fork
    healthy: bool = False  # its last response showed that it is up and knows a leader

    def disconnect(self) -> None:
        if self.channel:
            self.channel.close()
            self.channel = None


@dataclass
class Doubt:
    """Records whether any attempt of a write may have been applied."""

    maybe_applied: bool = False


class Pool:
    """Uses one node until it fails, and then the next."""

    def __init__(self, target: Target, attempt_timeout: float) -> None:
        self._tls, self._files = target.tls, _read_files(target.tls)
        self._credentials = target.tls.credentials() if target.tls else None
        self._attempt_timeout = attempt_timeout
        self._lock = threading.RLock()
        self._nodes = [Node(address) for address in dict.fromkeys(target.endpoints)]
        self._checked = time.monotonic()  # when the TLS files were last read
        self._cluster = ""
        self._pid = 0  # of the process that has used it
        self._has_certificate = bool(target.tls and target.tls.cert)
        self.closed = Signal()

    def _dial(self, address: str) -> grpc.Channel:
        if self._credentials:
            return grpc.secure_channel(address, self._credentials, CHANNEL_OPTIONS)
        return grpc.insecure_channel(address, CHANNEL_OPTIONS)

    def _reload_credentials(self) -> None:
        """Switches to renewed TLS files. Calls on the old connections are retried."""
        self._checked = time.monotonic()
        if not self._tls or (files := _read_files(self._tls)) == self._files:
            return
        self._files = files
        try:
            self._credentials = self._tls.credentials()
        except (InvalidArgument, OSError) as error:  # a renewal may be half done
            log.warning("keeping the previous TLS certificate: %s", error)
            return
        for node in self._nodes:
            node.disconnect()

    def _inherited(self) -> bool:
        """Whether a parent process opened the connections. Calls on them would never return."""
        return self._pid not in (0, os.getpid())

    def close(self) -> None:
        if self._inherited():
            return
        with self._lock:
            self.closed.set()
            for node in self._nodes:
                node.disconnect()

    def call(
        self,
        method: str,
        request: Message,
        response: type[M],
        deadline: float,
        *,
        doubt: Doubt | None = None,
        needs_leader: bool = True,
        verify: Callable[[M], object] | None = None,
    ) -> Steps[M]:
        """Retries a unary call across the nodes until the deadline. `verify` may reject a response as Unavailable."""
        backoff, patience = Backoff(), self._attempt_timeout
        failures: dict[Node, Unavailable] = {}
        attempts = 0
        while (left := deadline - time.monotonic()) > 0:
            node = self._current()
            try:
                # A write to a node that is down or has no leader would leave its outcome unknown for no reason.
                if needs_leader and (failures or (doubt and not node.healthy)):
                    yield from self._probe(node, min(patience, left))
                timeout = min(patience, deadline - time.monotonic())
                reply = yield from self._unary(node, method, request, response, timeout, doubt)
                if verify:
                    verify(reply)
                return reply
            except Unavailable as error:
                if left >= patience or node not in failures or not isinstance(error, TimedOut):
                    failures[node] = error
                self._blame(node, error)
            self._check_refusals(failures)
            attempts += 1
            if attempts % len(self._nodes) == 0:
                if all(isinstance(error, TimedOut) for error in failures.values()):
                    patience = min(2 * patience, MAX_PATIENCE * self._attempt_timeout)
                yield Wait(self.closed, min(backoff.next(), deadline - time.monotonic()))
        kind = next((k for k in (NoLeader, OtherCluster) if any(isinstance(e, k) for e in failures.values())), None)
        causes = "; ".join(map(str, failures.values())) or "the request was not sent"
        if failures and not (kind or self._cluster or self._has_certificate):  # gRPC reports only a closed socket
            causes += " (if the nodes use TLS, pass a context, or tls with a client certificate)"
        if self._tls and (expired := expiry_of(self._tls)):  # gRPC reports only a closed socket
            causes = f"{expired}: {causes}"
        raise (kind or Unavailable)(f"timed out after {attempts} attempts: {causes}")

    def follow(
        self,
        method: str,
        response: type[M],
        start: Callable[[], Message],
        handle: Callable[[M], Stream[T]],
        max_silence: Callable[[], float | None] = lambda: None,
    ) -> Stream[T]:
        """Holds a stream to one node after another. `start` returns the request for each of them.

        For a stream with heartbeats, `max_silence` returns after how many seconds a silent node is left.
        """
        backoff, patience = Backoff(), self._attempt_timeout
        failures: dict[Node, Unavailable] = {}
        granted = False
        while True:
            node, heard = self._current(), False
            with self._lock:
                rpc = self._channel(node).unary_stream(f"/hastate.v1.{method}", _serialize, response.FromString)
                reader = _Reader(rpc(start(), metadata=self._metadata()), node.address)
            try:
                while True:
                    ready = reader.read()
                    limit = max_silence() if heard else patience
                    yield Wait(ready, limit or SILENCE * patience)
                    while not ready.is_set:
                        if not heard:
                            patience = min(2 * patience, MAX_PATIENCE * self._attempt_timeout)
                        if limit:
                            raise TimedOut(f"{node.address}: no response")
                        yield from self._probe(node, SILENCE * patience)  # an idle stream is silent too
                        yield Wait(ready, SILENCE * patience)
                    message = reader.result()
                    self._check_cluster(message)
                    granted = heard = True
                    backoff, patience = Backoff(), self._attempt_timeout
                    yield from handle(message)
            except Unavailable as error:
                failures[node] = error
                self._blame(node, error)
                if not self.closed.is_set:
                    log.warning("watch failed, resuming at another node: %s", error)
            finally:
                reader.close()
            if not granted:
                self._check_refusals(failures)
            yield Wait(self.closed, backoff.next())

    def _unary(
        self, node: Node, method: str, request: Message, response: type[M], timeout: float, doubt: Doubt | None = None
    ) -> Steps[M]:
        if timeout <= 0:
            raise TimedOut(f"{node.address}: no time was left for the request")
        with self._lock:
            rpc = self._channel(node).unary_unary(f"/hastate.v1.{method}", _serialize, response.FromString)
            future = rpc.future(request, timeout=timeout, metadata=self._metadata())
        done = Signal()
        future.add_done_callback(done.set)
        try:
            yield Wait(done, timeout + DEADLINE_GRACE)
            future.cancel()  # if it is still running: in a forked process, gRPC misses its own deadline
            reply: M = future.result()
        except (grpc.RpcError, grpc.FutureCancelledError) as failure:
            error: Error = TimedOut(f"{node.address}: gRPC missed its deadline: is this process overloaded or forked?")
            if isinstance(failure, grpc.RpcError):
                error = from_rpc(failure, node.address)
            if doubt and (isinstance(error, Interrupted) or type(error) is Error):
                doubt.maybe_applied = True
            raise error from None
        finally:
            future.cancel()
        self._check_cluster(reply)
        return reply

    def _probe(self, node: Node, timeout: float) -> Steps[None]:
        request = cluster_pb2.StatusRequest(only_leader=True)
        status = yield from self._unary(node, "ClusterService/Status", request, cluster_pb2.StatusResponse, timeout)
        if not status.leader_id:
            raise NoLeader(f"{node.address} knows no leader: check that a quorum of the nodes is up")
        node.healthy = True

    def _current(self) -> Node:
        if self._inherited():
            raise Error("this client was used before a fork, which gRPC does not survive: fork first, or use spawn")
        with self._lock:
            return self._nodes[0]

    def _channel(self, node: Node) -> grpc.Channel:
        if self.closed.is_set:
            raise Closed("the client is closed")
        if time.monotonic() - self._checked >= RELOAD_INTERVAL:
            self._reload_credentials()
        if not node.channel:
            self._pid, node.channel = os.getpid(), self._dial(node.address)
        return node.channel

    def _blame(self, node: Node, error: Unavailable) -> None:
        with self._lock:
            if self.closed.is_set:
                raise Closed("the client is closed") from None
            log.debug("attempt failed: %s", error)
            node.healthy = False
            if self._nodes[0] is node:  # concurrent calls may have moved on already
                self._nodes.append(self._nodes.pop(0))
            if isinstance(error, OtherCluster):  # gRPC resolves a name again only for a new connection
                node.disconnect()

    def _check_refusals(self, failures: dict[Node, Unavailable]) -> None:
        if sum(isinstance(error, Refused) for error in failures.values()) == len(self._nodes):
            raise PermissionDenied("all endpoints refused the request: " + "; ".join(map(str, failures.values())))

    def _metadata(self) -> tuple[tuple[str, bytes], ...]:
        """Names the cluster, so that a node of another one rejects a write before applying it."""
        return (("hastate-cluster-bin", self._cluster.encode()),) if self._cluster else ()

    def _check_cluster(self, reply: Any) -> None:
        header = reply.header
        with self._lock:
            self._cluster = self._cluster or header.cluster_id
        if header.cluster_id not in ("", self._cluster):
            raise OtherCluster(f"node {header.node_id!r} belongs to cluster {header.cluster_id}, not {self._cluster}")


def _read_files(tls: TLS | None) -> list[bytes]:
    try:
        return [Path(path).read_bytes() for path in (tls.ca, tls.cert, tls.key) if path] if tls else []
    except OSError:  # TLS.credentials reports it
        return []


def _serialize(message: Message) -> bytes:
    return message.SerializeToString()


class _Reader:
    """Reads a stream in a thread, one message on request, because gRPC's iterator cannot time out."""

    def __init__(self, call: Any, address: str) -> None:
        self._call, self._address = call, address
        self._requests: queue.SimpleQueue[Signal | None] = queue.SimpleQueue()
        self._outcome: Any = None
        threading.Thread(target=self._run, name="hastate-watch", daemon=True).start()

    def _run(self) -> None:
        while ready := self._requests.get():
            try:
                self._outcome = next(self._call)
            except grpc.RpcError as error:
                self._outcome = from_rpc(error, self._address)
            except (StopIteration, ValueError):  # ValueError: the channel was closed
                self._outcome = Interrupted(f"{self._address}: the stream ended")
            ready.set()

    def read(self) -> Signal:
        self._requests.put(ready := Signal())
        return ready

    def result(self) -> Any:
        if type(self._outcome) is Error:  # a fault of this node, such as INTERNAL
            raise Interrupted(f"{self._address}: {self._outcome}")
        if isinstance(self._outcome, Error):
            raise self._outcome
        return self._outcome

    def close(self) -> None:
        self._call.cancel()
        self._requests.put(None)
