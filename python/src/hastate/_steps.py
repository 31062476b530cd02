# SPDX-License-Identifier: Apache-2.0
"""Runs one implementation both blocking and under asyncio.

An operation is a generator. It yields a Wait wherever it would block, and a streaming operation also yields its
items. The four decorators at the end turn such a generator function into a plain or an asyncio method.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import random
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from dataclasses import dataclass
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


class Signal:
    """A one-time event that any thread can set, and that threads and event loops can wait for."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._callbacks: set[Callable[[], object]] = set()
        self.is_set = False

    def set(self, *_: object) -> None:
        with self._lock:
            self.is_set = True
            callbacks, self._callbacks = self._callbacks, set()
        for callback in callbacks:
            callback()

    @contextlib.contextmanager
    def calling(self, callback: Callable[[], object]) -> Generator[None]:
        """Calls back if the signal is set before or during the block."""
        with self._lock:
            self._callbacks.add(callback)
        if self.is_set:
            callback()
        try:
            yield
        finally:
            with self._lock:
                self._callbacks.discard(callback)


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed, so nothing waits
        loop.call_soon_threadsafe(callback)


@dataclass(frozen=True)
class Wait:
    """Suspends an operation until the signal is set or the timeout has passed."""

    signal: Signal
    timeout: float | None = None

    def block(self) -> None:
        event = threading.Event()
        with self.signal.calling(event.set):
            event.wait(self.timeout)

    async def suspend(self) -> None:
        loop, event = asyncio.get_running_loop(), asyncio.Event()
        timer = None if self.timeout is None else loop.call_later(self.timeout, event.set)
        try:
            with self.signal.calling(lambda: call_soon(loop, event.set)):
                await event.wait()
        finally:
            if timer:
                timer.cancel()


Steps = Generator[Wait, None, T]
Stream = Generator[Wait | T, None, None]


class Backoff:
    """Delays between attempts, jittered so that the clients of a lost node do not return all at once."""

    def __init__(self) -> None:
        self._delay = 0.01

    def next(self) -> float:
        self._delay = min(2 * self._delay, 1.0)
        return self._delay * random.uniform(0.5, 1)


class Semaphore:
    """A first-come, first-served semaphore for operations."""

    def __init__(self, size: int) -> None:
        self._lock = threading.RLock()
        self._free = size
        self._waiting: collections.OrderedDict[Signal, None] = collections.OrderedDict()

    def acquire(self, deadline: float) -> Steps[bool]:
        with self._lock:
            if self._free:
                self._free -= 1
                return True
            turn = Signal()
            self._waiting[turn] = None
        try:
            yield Wait(turn, deadline - time.monotonic())
        except GeneratorExit:
            if self._leave(turn):
                self.release()
            raise
        return self._leave(turn)

    def _leave(self, turn: Signal) -> bool:
        with self._lock:
            self._waiting.pop(turn, None)
            return turn.is_set

    def release(self) -> None:
        with self._lock:
            if self._waiting:
                self._waiting.popitem(last=False)[0].set()
            else:
                self._free += 1


def blocking(operation: Callable[P, Steps[T]]) -> Callable[P, T]:
    @functools.wraps(operation)
    def method(*args: P.args, **kwargs: P.kwargs) -> T:
        with contextlib.closing(operation(*args, **kwargs)) as steps:
            try:
                while True:
                    next(steps).block()
            except StopIteration as stop:
                result: T = stop.value
                return result

    return method


def awaitable(operation: Callable[P, Steps[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(*args: P.args, **kwargs: P.kwargs) -> T:
        with contextlib.closing(operation(*args, **kwargs)) as steps:
            try:
                while True:
                    await next(steps).suspend()
            except StopIteration as stop:
                result: T = stop.value
                return result

    return method


def iterable(operation: Callable[P, Stream[T]]) -> Callable[P, Generator[T, None, None]]:
    @functools.wraps(operation)
    def method(*args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        with contextlib.closing(operation(*args, **kwargs)) as steps:
            for step in steps:
                if isinstance(step, Wait):
                    step.block()
                else:
                    yield step

    return method


def async_iterable(operation: Callable[P, Stream[T]]) -> Callable[P, AsyncGenerator[T, None]]:
    @functools.wraps(operation)
    async def method(*args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        with contextlib.closing(operation(*args, **kwargs)) as steps:
            for step in steps:
                if isinstance(step, Wait):
                    await step.suspend()
                else:
                    yield step

    return method
