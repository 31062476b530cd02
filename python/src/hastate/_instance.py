# SPDX-License-Identifier: Apache-2.0
"""Instance, which makes a Python server a candidate for primary."""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import Any, Generic, Protocol, TypeVar

from ._arguments import Duration, seconds
from ._client import DEFAULT_GROUP
from ._errors import Error, InvalidArgument, NotPrimary
from ._role import Lease, Role, S, boot_time
from ._service import Service
from ._sessions import SessionOperations
from ._steps import call_soon
from ._target import is_local
from ._types import Model
from .v1 import instance_pb2 as pb

S_co = TypeVar("S_co", bound=SessionOperations, covariant=True)
T = TypeVar("T")
STOP_TIMEOUT = 5.0


class _AnyClient(Protocol[S_co]):
    def sessions(self, group: str = ..., *, epoch: int = ...) -> S_co: ...


class Instance(Generic[S]):
    """Serves InstanceService for the hanode beside this process, from its own threads.

    Run it with `with` or `async with`. Callbacks run one at a time: plain functions in a thread, and coroutine
    functions on the event loop that entered `async with`.
    """

    def __init__(
        self,
        client: _AnyClient[S],
        listen: str = "127.0.0.1:9101",
        *,
        group: str = DEFAULT_GROUP,
        model: Model | None = None,
        ready: bool = True,
        stall_timeout: Duration | None = None,
        allow_plaintext: bool = False,
    ) -> None:
        """`listen` is hanode's --instance-target. It is unauthenticated, so off loopback it needs `allow_plaintext`.

        With `ready=False`, the server is reported as loading until set_ready(). With `stall_timeout`, it is reported
        as failed while its work shows no progress, or its event loop is blocked, for that many seconds.
        """
        boot_time()
        if not is_local(listen) and not allow_plaintext:
            raise InvalidArgument(f"anyone who reaches {listen} could promote this server: listen on loopback")
        self.address, self.group = listen, group or DEFAULT_GROUP
        self._stall_timeout = None if stall_timeout is None else seconds("stall_timeout", stall_timeout)
        self._callbacks: dict[str, Callable[[Any], object]] = {}
        self._role = Role(lambda epoch: client.sessions(self.group, epoch=epoch), self._notify)
        self._role.model = model
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pinged_at: float | None = None
        self._server: Any = None
        if not ready:
            self._role.set_state(pb.INSTANCE_STATE_LOADING, "starting")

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
            asyncio.run_coroutine_threadsafe(_await(result), self._loop).result()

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

    def __enter__(self) -> Instance[S]:
        if self._server:
            raise Error("an Instance can be started only once")
        for name, callback in self._callbacks.items():
            if inspect.iscoroutinefunction(callback) and not self._loop:
                raise Error(f"{name} is asynchronous: start the instance with `async with`")
        load = (lambda model: self._notify("on_load", model)) if "on_load" in self._callbacks else None
        self._server, port = Service(self._role, self.group, self._stalled, load).serve(self.address)
        if self.address.endswith(":0"):
            self.address = self.address[:-1] + str(port)
        threading.Thread(target=self._role.expire_leases, name="hastate-lease", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._role.close(STOP_TIMEOUT)
        self._server.stop(None).wait()

    async def __aenter__(self) -> Instance[S]:
        self._loop = asyncio.get_running_loop()
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.__exit__)


async def _await(result: Awaitable[object]) -> None:
    await result


class Work(Generic[S]):
    """One request. Entering returns the Lease, or raises NotPrimary. A demotion waits until all have been left.

    With `async with`, the end of the lease interrupts the block at its current `await` and raises NotPrimary; a write
    that it interrupts may still be applied. With `with`, the block must notice the end through Lease.check().
    """

    def __init__(self, role: Role[S]) -> None:
        self._role = role
        self._cleanup = ExitStack()
        self._task: asyncio.Task[Any] | None = None
        self._interrupted = False

    def __enter__(self) -> Lease[S]:
        self._lease = self._role.enter()
        self._cleanup.callback(self._role.leave)
        return self._lease

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    async def __aenter__(self) -> Lease[S]:
        lease, loop = self.__enter__(), asyncio.get_running_loop()
        self._task = asyncio.current_task()
        self._cleanup.enter_context(lease._ended.calling(lambda: call_soon(loop, self._interrupt)))
        return lease

    def _interrupt(self) -> None:
        if self._task and not self._interrupted:
            self._interrupted = self._task.cancel()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        task, self._task = self._task, None
        self.__exit__()
        if not (task and self._interrupted):
            return
        if sys.version_info >= (3, 11) and task.uncancel():
            return  # someone else has canceled the task too
        if kind is asyncio.CancelledError:
            raise NotPrimary(f"epoch {self._lease.epoch}: {self._lease._cause}") from None
