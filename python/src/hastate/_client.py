# SPDX-License-Identifier: Apache-2.0
"""Client and AsyncClient."""

from __future__ import annotations

import functools
import os
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from ._arguments import Duration, deadline_in, seconds
from ._errors import NoPrimary, Unavailable
from ._pool import Pool
from ._primary_watch import watch_primary
from ._sessions import SessionOperations
from ._steps import Steps, Stream, async_iterable, async_paged, awaitable, blocking, iterable, only_in_asyncio, paged
from ._target import TLS, own_node, resolve
from ._types import Primary, to_primary
from ._writer import Writer
from .v1 import group_pb2 as pb

DEFAULT_GROUP = "default"
_PHASES = {pb.GROUP_PHASE_GRANTED: 1, pb.GROUP_PHASE_SERVING: 2, pb.GROUP_PHASE_VACANT: 3}  # the life of an epoch


class Sessions(SessionOperations):
    """The sessions of one group. Each write is applied at most once, and carries `epoch` unless that is 0."""

    get = blocking(SessionOperations._get)
    put = blocking(SessionOperations._put)
    append = blocking(SessionOperations._append)
    touch = blocking(SessionOperations._touch)
    delete = blocking(SessionOperations._delete)
    delete_prefix = blocking(SessionOperations._delete_prefix)
    commit = blocking(SessionOperations._commit)
    count = blocking(SessionOperations._count)
    list = paged(iterable(SessionOperations._list))
    watch = iterable(SessionOperations._watch)


class AsyncSessions(SessionOperations):
    """Sessions for asyncio. A write that is canceled may still be applied."""

    get = awaitable(SessionOperations._get)
    put = awaitable(SessionOperations._put)
    append = awaitable(SessionOperations._append)
    touch = awaitable(SessionOperations._touch)
    delete = awaitable(SessionOperations._delete)
    delete_prefix = awaitable(SessionOperations._delete_prefix)
    commit = awaitable(SessionOperations._commit)
    count = awaitable(SessionOperations._count)
    list = async_paged(SessionOperations._list)
    watch = async_iterable(SessionOperations._watch)


class ServerSessions(AsyncSessions):
    """The sessions of an Instance that was given no client. Its program has not chosen asyncio, and may not use it."""

    get = only_in_asyncio(AsyncSessions.get)
    put = only_in_asyncio(AsyncSessions.put)
    append = only_in_asyncio(AsyncSessions.append)
    touch = only_in_asyncio(AsyncSessions.touch)
    delete = only_in_asyncio(AsyncSessions.delete)
    delete_prefix = only_in_asyncio(AsyncSessions.delete_prefix)
    commit = only_in_asyncio(AsyncSessions.commit)
    count = only_in_asyncio(AsyncSessions.count)
    list = only_in_asyncio(AsyncSessions.list)
    watch = only_in_asyncio(AsyncSessions.watch)


def as_blocking(sessions: SessionOperations) -> Sessions:
    """Returns the same sessions, with the same fence, for code that does not use asyncio."""
    twin = Sessions(sessions._pool, sessions._writer, sessions._timeout, sessions.group, sessions.epoch)
    twin._on_fenced = sessions._on_fenced
    twin._current_lease = sessions._current_lease
    return twin


_writers: weakref.WeakSet[Writer] = weakref.WeakSet()


def _forget_parent() -> None:
    for writer in _writers:
        writer._pool.forget_parent()
        writer.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)


class _ClientOperations:
    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        context: str | None = None,
        tls: TLS | None = None,
        allow_plaintext: bool = False,
        timeout: Duration = 10.0,
        attempt_timeout: Duration = 1.0,
        name: str = "python",
        discover: bool = True,
    ) -> None:
        """Creates a client without connecting.

        It uses `endpoints`, or else `context`, HACTL_ENDPOINTS, hactl's current context or 127.0.0.1:7001.
        In a server that a node has started, that node replaces the last two, unless HACTL_CONFIG is set.
        With `discover`, it also learns the addresses of the cluster's voters.
        Plaintext to another host needs `allow_plaintext`. A call is retried across the nodes for `timeout` seconds,
        and leaves a node that has not responded after `attempt_timeout`. Operators see `name` as the writer's name.
        """
        self._timeout = seconds("timeout", timeout)
        target = resolve(endpoints, context, tls, allow_plaintext)
        self.endpoints = target.endpoints
        self._pool = Pool(target, seconds("attempt_timeout", attempt_timeout), discover)
        self._writer = Writer(self._pool, name)
        _writers.add(self._writer)
        weakref.finalize(self._writer, self._pool.close)  # once no client or sessions are left
        self._lock = threading.Lock()
        self._newest: dict[str, tuple[int, int]] = {}
        self._settings: dict[str, Any] = {
            "endpoints": target.endpoints,
            "tls": target.tls,
            "allow_plaintext": target.plaintext,
            "timeout": timeout,
            "attempt_timeout": attempt_timeout,
            "name": name,
            "discover": discover,
        }

    def __reduce__(self) -> tuple[Callable[[], object], tuple[()]]:
        """A copy, as for another process, has the same settings and its own connections."""
        return functools.partial(type(self), **self._settings), ()

    def _is_current(self, group: str, primary: pb.Primary) -> bool:
        """Records a primary, and returns False if this client has already seen a newer one."""
        position = (primary.epoch, _PHASES.get(primary.phase, 0))
        with self._lock:
            self._newest[group] = max(position, self._newest.get(group, position))
            return self._newest[group] == position

    def _primary(self, group: str = DEFAULT_GROUP, *, timeout: Duration | None = None) -> Steps[Primary]:
        """Asks the cluster for a group's primary. Raises NoPrimary if none serves, and NotFound without the group."""
        group = group or DEFAULT_GROUP

        def verify(reply: pb.GetPrimaryResponse) -> None:
            if not self._is_current(group, reply.primary):
                raise Unavailable(f"node {reply.header.node_id!r} is behind, at epoch {reply.primary.epoch}")

        request, deadline = pb.GetPrimaryRequest(group=group), deadline_in(timeout, self._timeout)
        reply = yield from self._pool.call(
            "GroupService/GetPrimary", request, pb.GetPrimaryResponse, deadline, verify=verify
        )
        primary = to_primary(group, reply.primary, reply.gates)
        if not primary.serving:
            cause = f"node {primary.node_id!r} is being promoted" if primary.node_id else "it is vacant"
            raise NoPrimary(f"group {group!r} has no primary: {cause}")
        return primary

    def _watch_primary(self, group: str = DEFAULT_GROUP) -> Stream[Primary]:
        """Yields the primary now and on every change, including vacancies: check `serving`.

        Epochs never go back. A slow reader skips to the newest state. An unknown group is vacant.
        A primary that no node confirms for three leases is yielded as `unconfirmed`. So a watch can lag behind a
        failover. A program that must be the only primary uses Instance.
        """
        yield from watch_primary(self._pool, group or DEFAULT_GROUP, self._is_current)

    def _close(self) -> Steps[None]:
        """Ends all calls and watches. Writes in flight raise OutcomeUnknown, and everything else Closed."""
        try:
            yield from self._writer.release()
        finally:
            self._pool.close()


class Client(_ClientOperations):
    """A blocking client of one cluster. Threads can share it. A forked or unpickled one opens its own connections."""

    primary = blocking(_ClientOperations._primary)
    watch_primary = iterable(_ClientOperations._watch_primary)
    close = blocking(_ClientOperations._close)

    def sessions(self, group: str = DEFAULT_GROUP, *, epoch: int = 0) -> Sessions:
        """Returns a group's sessions. With `epoch`, writes raise Fenced once that epoch is over."""
        return Sessions(self._pool, self._writer, self._timeout, group or DEFAULT_GROUP, epoch)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(_ClientOperations):
    """Client for asyncio. It is not tied to an event loop, so it can be created at import time."""

    primary = awaitable(_ClientOperations._primary)
    watch_primary = async_iterable(_ClientOperations._watch_primary)
    close = awaitable(_ClientOperations._close)

    def sessions(self, group: str = DEFAULT_GROUP, *, epoch: int = 0) -> AsyncSessions:
        """Returns a group's sessions. With `epoch`, writes raise Fenced once that epoch is over."""
        return AsyncSessions(self._pool, self._writer, self._timeout, group or DEFAULT_GROUP, epoch)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class ServerClient(_ClientOperations):
    """The client of an Instance that was given none. It prefers the node that has started the server."""

    close = blocking(_ClientOperations._close)

    def __init__(self) -> None:
        if node := own_node():
            super().__init__(node.endpoints, tls=node.tls, allow_plaintext=node.plaintext)
        else:
            super().__init__()

    def sessions(self, group: str = DEFAULT_GROUP, *, epoch: int = 0) -> ServerSessions:
        return ServerSessions(self._pool, self._writer, self._timeout, group, epoch)
