# SPDX-License-Identifier: Apache-2.0
"""What a client knows of its cluster: the nodes in the order to try them, its ID, and the TLS files."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from ssl import SSLContext
from typing import Any

from ._errors import Error, InvalidArgument, OtherCluster
from ._target import TLS, Target, is_local

log = logging.getLogger("hastate")

RELOAD_INTERVAL = 1.0  # seconds between checks for renewed TLS files
MAX_LEARNED = 16


@dataclass(eq=False)
class Node:
    address: str
    learned: bool = False  # the cluster has named it, and not the program
    healthy: bool = False  # its last response showed that it is up and knows a leader


class Nodes:
    """Threads can share it."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.cluster = ""
        self.order = [Node(address) for address in dict.fromkeys(target.endpoints)]  # replaced, never changed
        self._lock = threading.RLock()
        self._files = _read_files(target.tls)
        self._context = target.tls._context() if target.tls else None
        self._checked = time.monotonic()  # when the TLS files were last read

    def tls(self) -> SSLContext | None:
        """Returns another context once the files have been renewed."""
        tls = self.target.tls
        if tls and time.monotonic() - self._checked >= RELOAD_INTERVAL:
            self._checked = time.monotonic()
            if (files := _read_files(tls)) != self._files:
                self._files = files
                try:
                    self._context = tls._context()
                except (InvalidArgument, OSError) as error:  # a renewal may be half done
                    log.warning("keeping the previous TLS certificate: %s", error)
        return self._context

    def put_last(self, node: Node) -> None:
        node.healthy = False
        with self._lock:
            if self.order[0] is node:  # concurrent calls may have moved on already
                self.order = [*self.order[1:], node]

    def put_first(self, node: Node) -> None:
        with self._lock:
            self.order = [node, *(other for other in self.order if other is not node)]

    def learn(self, addresses: Sequence[str]) -> None:
        """Replaces the learned nodes, except one that is in use. A node older than 0.8.0 names none."""
        if not addresses:
            return
        usable = [address for address in addresses[:MAX_LEARNED] if self._may_use(address)]
        with self._lock:
            first, *others = self.order
            kept = [first, *(node for node in others if not node.learned or node.address in usable)]
            known = {node.address for node in kept}
            self.order = kept + [Node(address, learned=True) for address in usable if address not in known]

    def _may_use(self, address: str) -> bool:
        try:
            local = is_local(address)
        except InvalidArgument:
            return False
        return not address.startswith("unix:") and bool(local or self.target.tls or self.target.plaintext)

    def check_cluster(self, reply: Any) -> Error | None:
        header = reply.header
        if not self.cluster:
            with self._lock:
                self.cluster = self.cluster or header.cluster_id
        if header.cluster_id in ("", self.cluster):
            return None
        return OtherCluster(f"node {header.node_id!r} belongs to cluster {header.cluster_id}, not {self.cluster}")


def _read_files(tls: TLS | None) -> list[bytes]:
    try:
        return [Path(path).read_bytes() for path in (tls.ca, tls.cert, tls.key) if path] if tls else []
    except OSError:  # the context reports it
        return []
