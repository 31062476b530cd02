# SPDX-License-Identifier: Apache-2.0
"""Instance, which makes a Python server a candidate for primary."""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Generic, Protocol, TypeVar, overload

from ._arguments import Duration, seconds
from ._client import DEFAULT_GROUP, AsyncSessions, ServerClient, Sessions, as_blocking
from ._errors import Error, InvalidArgument, NotPrimary
from ._loops import call_soon
from ._role import Lease, Role, S, boot_time
from ._service import Service
from ._sessions import LEASED, SessionOperations
from ._target import is_local
from ._types import Model, same_model
from .v1 import instance_pb2 as pb

S_co = TypeVar("S_co", bound=SessionOperations, covariant=True)
T = TypeVar("T")
STOP_TIMEOUT = 5.0
DEFAULT_LISTEN = "127.0.0.1:9101"


class _AnyClient(Protocol[S_co]):
    def sessions(self, group: str = ..., *, epoch: int = ...) -> S_co: ...


class Instance(Generic[S]):
    """Serves InstanceService for the hanode beside this process, from its own threads.

    Run it with PrimaryMiddleware, `with` or `async with`. Callbacks run one at a time: plain functions in a thread,
    and coroutine functions on the event loop that entered `async with`.
    """

    @overload
    def __init__(
        self: Instance[AsyncSessions],
        client: None = None,
        listen: str | None = None,
        *,
        group: str | None = None,
        model: Model | None = None,
        ready: bool = True,
        stall_timeout: Duration | None = None,
        allow_plaintext: bool = False,
    ) -> None: ...

    @overload
    def __init__(
        self,
        client: _AnyClient[S],
        listen: str | None = None,
        *,
        group: str | None = None,
        model: Model | None = None,
        ready: bool = True,
        stall_timeout: Duration | None = None,
        allow_plaintext: bool = False,
    ) -> None: ...

    def __init__(
        self,
        client: _AnyClient[Any] | None = None,
        listen: str | None = None,
        *,
        group: str | None = None,
        model: Model | None = None,
        ready: bool = True,
        stall_timeout: Duration | None = None,
        allow_plaintext: bool = False,
    ) -> None:
        """A server that its node starts needs no arguments: the node supplies the client, address, group and model.

        `listen` is hanode's --instance-target. It is unauthenticated, so off loopback it needs `allow_plaintext`.
        With `ready=False`, the server is reported as loading until set_ready(). With `stall_timeout`, it is reported
        as failed while its work shows no progress, or its event loop is blocked, for that many seconds.
        """
        boot_time()
        self.address = listen or _listen_address()
        if not is_local(self.address) and not allow_plaintext:
            raise InvalidArgument(f"anyone who reaches {self.address} could promote this server: listen on loopback")
        group = group or os.environ.get("HASTATE_GROUP")
        self.group = group or DEFAULT_GROUP
        self._knows_group = bool(group)
        self._stall_timeout = None if stall_timeout is None else seconds("stall_timeout", stall_timeout)
        self._callbacks: dict[str, Callable[[Any], object]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pinged_at: float | None = None
        self._server: Any = None

        source: _AnyClient[Any] = client or ServerClient()
        self._own_client = source if isinstance(source, ServerClient) else None
        self._role: Role[S] = Role(lambda epoch: source.sessions(self.group, epoch=epoch), self._notify)
        self._role.model = model
        if not ready:
            self._role.set_state(pb.INSTANCE_STATE_LOADING, "starting")
        self.sessions: S = source.sessions(self.group)
        """The group's sessions. Any server can read them. A write needs a lease, and carries its epoch."""
        self.sessions._current_lease = self._role.leased_sessions
        self.blocking_sessions: Sessions = as_blocking(self.sessions)
        """The same, for code that does not use asyncio."""

    @property
    def model(self) -> Model | None:
        """The version that the server has, or that its node has started it with."""
        return self._role.model or (None if self._server else _started_with())

    @property
    def lease(self) -> Lease[S]:
        """The lease that the calling code works under, or else the current one. Raises NotPrimary if it has ended."""
        lease, leased = self._role.lease, LEASED.get()
        if not lease or (leased and leased is not lease.sessions):
            raise NotPrimary("this server is not the primary")
        return lease

    def _group_for(self, named: str) -> str:
        if named and not self._knows_group:
            self.group = self.sessions.group = self.blocking_sessions.group = named
            self._knows_group = True
        return self.group

    def while_primary(self, callback: Callable[[Lease[S]], T]) -> Callable[[Lease[S]], T]:
        """Registers the primary's background work, which starts after on_promote. Raising gives up the role.

        When the lease ends, a coroutine is canceled, and a plain function must return: see Lease.wait.
        """
        self._register("while_primary", callback)
        self._role.has_background = True
        return callback

    def on_promote(self, callback: Callable[[Lease[S]], T]) -> Callable[[Lease[S]], T]:
        """Registers what runs before the server takes work as the primary. Raising refuses the promotion."""
        return self._register("on_promote", callback)

    def on_demote(self, callback: Callable[[Lease[S]], T]) -> Callable[[Lease[S]], T]:
        """Registers what runs after each on_promote, when the lease ends for any reason. It must stop background work.

        If it raises, the server is reported as failed, and the node's next attempt calls it again.
        """
        return self._register("on_demote", callback)

    def on_load(self, callback: Callable[[Model], T]) -> Callable[[Model], T]:
        """Registers what loads a model version in a rollout."""
        return self._register("on_load", callback)

    def _register(self, name: str, callback: Callable[[Any], T]) -> Callable[[Any], T]:
        if self._server:
            raise Error(f"register {name} before the instance starts")
        try:  # a wrong callback would otherwise fail only in a failover
            with suppress(ValueError):  # some built-in functions have no signature
                inspect.signature(callback).bind(None)
        except TypeError:
            argument = "model" if name == "on_load" else "lease"
            raise TypeError(f"{name} needs a function with one argument, the {argument}") from None
        self._callbacks[name] = callback
        return callback

    def work(self) -> Work[S]:
        """Returns the context manager to wrap each request in."""
        return Work(self._role)

    def set_ready(self, model: Model | None = None) -> None:
        """Reports that the server can serve, optionally with another model."""
        self._role.model = model or self._role.model
        self._role.set_state(pb.INSTANCE_STATE_READY)

    def set_failed(self, reason: str) -> None:
        """Reports that the server cannot serve, so that the node fails over."""
        self._role.set_state(pb.INSTANCE_STATE_FAILED, reason)

    def progress(self, steps: int = 1, *, queued: int | None = None) -> None:
        """Reports units of work from the engine's loop, and optionally how many requests are waiting."""
        self._role.progress(steps, queued)

    def _notify(self, name: str, argument: object) -> None:
        result = self._callbacks[name](argument) if name in self._callbacks else None
        if inspect.isawaitable(result):
            if not self._loop:
                raise Error(f"{name} is asynchronous: start the instance with `async with`")
            lease = argument if name == "while_primary" and isinstance(argument, Lease) else None
            asyncio.run_coroutine_threadsafe(_await(result, lease), self._loop).result()

    def _stalled(self) -> str:
        if self._stall_timeout is None:
            return ""
        now, role, pinged_at = time.monotonic(), self._role, self._pinged_at
        if role.in_flight and now - role.progressed_at > self._stall_timeout:
            return f"requests have made no progress for {self._stall_timeout:g} s"
        if pinged_at is not None and now - pinged_at > self._stall_timeout:
            return f"the event loop has been blocked for {self._stall_timeout:g} s"
        if self._loop and pinged_at is None:
            self._pinged_at = now
            call_soon(self._loop, lambda: setattr(self, "_pinged_at", None))
        return ""

    def _first_model(self) -> Model | None:
        """Takes the version that the node names, and returns it if on_load has to load it."""
        has, named = self._role.model, _started_with()
        if not named or same_model(has, named):
            return None
        if "on_load" in self._callbacks:
            self._role.set_state(pb.INSTANCE_STATE_LOADING, "starting")
            return named
        if has:
            raise InvalidArgument(f"the node has started this server with {named}, not {has}: remove Instance's model")
        self._role.model = named
        return None

    def __enter__(self) -> Instance[S]:
        if self._server:
            raise Error("an Instance can be started only once")
        for name, callback in self._callbacks.items():
            if inspect.iscoroutinefunction(callback) and not self._loop:
                raise Error(f"{name} is asynchronous: start the instance with `async with`")
        load = (lambda model: self._notify("on_load", model)) if "on_load" in self._callbacks else None
        service = Service(self._role, self._group_for, self._stalled, load)
        first = self._first_model()
        self._server, port = service.serve(self.address)
        if first:
            threading.Thread(target=_load_first, args=(service, first), name="hastate-load", daemon=True).start()
        if self.address.endswith(":0"):
            self.address = self.address[:-1] + str(port)
        threading.Thread(target=self._role.expire_leases, name="hastate-lease", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._role.close(STOP_TIMEOUT)
        self._server.stop(None).wait()
        if self._own_client:
            self._own_client.close()

    async def __aenter__(self) -> Instance[S]:
        self._loop = asyncio.get_running_loop()
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.__exit__)


def _listen_address() -> str:
    listen = os.environ.get("HASTATE_LISTEN")
    if listen and listen == os.environ.get("HASTATE_ADDRESS"):
        raise InvalidArgument(
            f"the node and the clients both use {listen}: write 'preset: stateful' in fleet.yaml, "
            "or give --instance-target a port of its own"
        )
    return listen or DEFAULT_LISTEN


def _started_with() -> Model | None:
    name, _, version = os.environ.get("HASTATE_MODEL", "").partition(":")
    return Model(name, version) if name else None


def _load_first(service: Service, model: Model) -> None:
    with suppress(Error):  # the status reports it
        service.replace_model(model, -1, pb.INSTANCE_STATE_FAILED)


async def _await(result: Awaitable[object], lease: Lease[Any] | None) -> None:
    """Awaits a callback. The end of `lease` interrupts it."""
    if not lease:
        await result
        return
    async with _Interruption(lease):
        await result


class _Interruption:
    """Cancels a block when a lease ends, and raises NotPrimary in place of that."""

    def __init__(self, lease: Lease[Any]) -> None:
        self._lease = lease
        self._task: asyncio.Task[Any] | None = None
        self._interrupted = False
        self._cause = ""  # unless it is the lease's

    async def __aenter__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._task = asyncio.current_task()
        self._lease._ended.add(self._on_end)

    def _on_end(self) -> None:
        call_soon(self._loop, self._interrupt)

    def _interrupt(self, cause: str = "") -> None:
        if self._task and not self._interrupted:
            self._cause = cause
            self._interrupted = self._task.cancel()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        task, self._task = self._task, None
        self._lease._ended.remove(self._on_end)
        if not (task and self._interrupted):
            return
        if sys.version_info >= (3, 11) and task.uncancel():
            return  # someone else has canceled the task too
        if kind is asyncio.CancelledError:
            raise NotPrimary(f"epoch {self._lease.epoch}: {self._cause or self._lease._cause}") from None


class Work(Generic[S]):
    """One request. Entering returns the Lease, or raises NotPrimary. A demotion waits until all have been left.

    With `async with`, the end of the lease interrupts the block at its current `await` and raises NotPrimary; a write
    that it interrupts may still be applied. With `with`, the block must notice the end through Lease.check().
    """

    def __init__(self, role: Role[S]) -> None:
        self._role = role

    def __enter__(self) -> Lease[S]:
        lease = self._role.enter()
        self._outer = LEASED.get()
        LEASED.set(lease.sessions)
        return lease

    def __exit__(self, *_: object) -> None:
        LEASED.set(self._outer)  # a framework may leave in another context than it has entered, where reset fails
        self._role.leave()

    async def __aenter__(self) -> Lease[S]:
        lease = self.__enter__()
        self._interruption = _Interruption(lease)
        await self._interruption.__aenter__()
        return lease

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.__exit__()
        await self._interruption.__aexit__(kind)
