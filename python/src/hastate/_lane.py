# SPDX-License-Identifier: Apache-2.0
"""A client's connections on one loop. Only that loop uses them, so they need no locks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Any

from ._connection import Connection
from ._exchange import Pipeline
from ._loops import BlockingLoop, Loop
from ._nodes import Node, Nodes
from ._signal import Signal


class Lane:
    def __init__(self, loop: Loop, nodes: Nodes, on_shutdown: Callable[[Loop], object]) -> None:
        self.loop = loop
        self.closed = Signal()
        self.watches: dict[object, Any] = {}  # the streams that its watches share
        self._nodes = nodes
        self._connections: dict[Node, Connection] = {}
        self._pipelines: dict[Node, tuple[Connection, Pipeline]] = {}
        self._until_shutdown = None if isinstance(loop, BlockingLoop) else _until_shutdown(lambda: on_shutdown(loop))

    def connection(self, node: Node) -> Connection:
        connection, tls = self._connections.get(node), self._nodes.tls()
        if connection and connection.tls is not tls:
            connection.close("the TLS files were renewed")
        if not connection or connection.failure:
            connection = self._connections[node] = Connection(self.loop, node.address, tls)
        return connection

    def pipeline(self, node: Node) -> Pipeline:
        connection = self.connection(node)
        owner, pipeline = self._pipelines.get(node, (None, None))
        if not pipeline or pipeline.ended or owner is not connection:
            pipeline = Pipeline(self.loop, connection, self._nodes.cluster, self._nodes.check_cluster)
            self._pipelines[node] = connection, pipeline
        return pipeline

    def disconnect(self, node: Node, reason: str, *, unless_heard_since: float | None = None) -> None:
        connection = self._connections.get(node)
        if connection and (unless_heard_since is None or connection.heard_at < unless_heard_since):
            del self._connections[node]
            self._pipelines.pop(node, None)
            connection.close(reason)

    def drop_former_nodes(self) -> None:
        for node in self._connections.keys() - self._nodes.order:
            self.disconnect(node, "it is no longer a voter")

    def close(self) -> None:
        self.closed.set()
        for node in list(self._connections):
            self.disconnect(node, "the client is closed")


def _until_shutdown(callback: Callable[[], object]) -> AsyncGenerator[None, None]:
    """Calls back when the running loop shuts down, which closes its asynchronous generators."""

    async def wait() -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            callback()

    generator = wait()
    with suppress(StopIteration):
        generator.asend(None).send(None)
    return generator
