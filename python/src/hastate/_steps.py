# SPDX-License-Identifier: Apache-2.0
"""Runs one implementation both blocking and under asyncio.

An operation is a generator. It yields a Wait wherever it would block, and a streaming operation also yields its
items. The decorators at the end turn such a generator function into a plain or an asyncio method.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import functools
import random
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable, Iterator
from typing import Any, ParamSpec, TypeVar

from ._errors import Unavailable
from ._loops import Loop, Timer, blocking_loop, call_soon
from ._signal import Signal

P = ParamSpec("P")
T = TypeVar("T")
IDLE_AFTER = 1.0  # seconds without a poll after which blocking calls first look at their connections


class Wait:
    """Suspends an operation until the signal is set or the timeout has passed."""

    __slots__ = ("signal", "timeout")

    def __init__(self, signal: Signal, timeout: float | None = None) -> None:
        self.signal = signal
        self.timeout = timeout


class _Wakeup:
    """Suspends a task for a Wait. Each idle watch has one, so it keeps few objects for the garbage collector."""

    __slots__ = ("_signal", "_thread", "_timer", "future")

    def __init__(self, wait: Wait) -> None:
        loop = asyncio.get_running_loop()
        self.future = loop.create_future()
        self._thread = threading.get_ident()
        self._signal = wait.signal
        self._timer = None if wait.timeout is None else loop.call_later(wait.timeout, self)
        wait.signal.add(self)

    def __call__(self) -> None:
        loop = self.future.get_loop()
        if threading.get_ident() != self._thread or loop.is_closed():
            call_soon(loop, self._finish)
        else:
            self._finish()

    def _finish(self) -> None:
        if not self.future.done():
            self.future.set_result(None)

    def close(self) -> None:
        self._signal.remove(self)
        if self._timer:
            self._timer.cancel()


Steps = Generator[Wait, None, T]
Stream = Generator[Wait | T, None, None]


def done(result: T) -> Steps[T]:
    """Returns an operation that does not wait."""
    yield from ()
    return result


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

    def hold(self, deadline: float) -> Steps[contextlib.ExitStack]:
        """Acquires the semaphore, and returns the context manager that releases it."""
        if not (yield from self.acquire(deadline)):
            raise Unavailable("timed out behind another call on the same conversation")
        held = contextlib.ExitStack()
        held.callback(self.release)
        return held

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


class Task:
    """Runs an operation in the background of a loop. Only that loop may cancel it."""

    def __init__(self, loop: Loop, steps: Steps[None]) -> None:
        self._loop = loop
        self._steps = steps
        self._wait: Wait | None = None
        self._timer: Timer | None = None
        loop.call_soon(self._step)

    def cancel(self) -> None:
        self._stop_waiting()
        self._steps.close()

    def _step(self) -> None:
        self._stop_waiting()
        wait = self._wait = next(self._steps, None)
        if wait:
            if wait.timeout is not None:
                self._timer = self._loop.call_later(wait.timeout, self._wake)
            wait.signal.add(self._wake)

    def _wake(self) -> None:
        call_soon(self._loop, functools.partial(self._resume, self._wait))

    def _resume(self, wait: Wait | None) -> None:
        if wait and wait is self._wait:  # both its signal and its timer may have woken it
            self._step()

    def _stop_waiting(self) -> None:
        if self._wait:
            self._wait.signal.remove(self._wake)
        if self._timer:
            self._timer.cancel()
        self._wait = self._timer = None


def _advance(steps: Generator[Any, None, Any]) -> Any:
    """Blocks until an operation yields an item. Raises StopIteration at its end."""
    loop = blocking_loop()
    with loop:
        try:
            if time.monotonic() - loop.polled_at > IDLE_AFTER:
                loop.catch_up()
            while isinstance(step := next(steps), Wait):
                loop.wait(step.signal, step.timeout)
        except BaseException:
            steps.close()
            raise
        return step


def blocking(operation: Callable[P, Steps[T]]) -> Callable[P, T]:
    @functools.wraps(operation)
    def method(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            step = _advance(operation(*args, **kwargs))
        except StopIteration as stop:
            result: T = stop.value
            return result
        raise AssertionError(f"{operation} has yielded {step!r}")

    return method


def awaitable(operation: Callable[P, Steps[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(*args: P.args, **kwargs: P.kwargs) -> T:
        steps = operation(*args, **kwargs)
        try:
            while True:
                wakeup = _Wakeup(next(steps))
                try:
                    await wakeup.future
                finally:
                    wakeup.close()
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            steps.close()

    return method


def iterable(operation: Callable[P, Stream[T]]) -> Callable[P, Generator[T, None, None]]:
    @functools.wraps(operation)
    def method(*args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        steps = operation(*args, **kwargs)
        try:
            while True:
                yield _advance(steps)
        except StopIteration:
            return
        finally:
            with blocking_loop():
                steps.close()

    return method


class _AsyncItems(AsyncGenerator[T, None]):
    """The items of a streaming operation. Unlike a generator, it goes on after a canceled wait for the next one."""

    def __init__(self, steps: Stream[Any], *, paged: bool) -> None:
        self._steps = steps
        self._paged = paged
        self._page: Iterator[T] = iter(())
        self._wait: Wait | None = None
        self._waiting = False

    async def asend(self, value: None) -> T:
        if self._waiting:
            raise RuntimeError("another task is already waiting for the next item")
        while True:
            for item in self._page:
                return item
            if self._wait:
                await self._finish_wait(self._wait)
            step = next(self._steps, None)
            if step is None:
                raise StopAsyncIteration
            if isinstance(step, Wait):
                self._wait = step
            else:
                self._page = iter(step if self._paged else [step])

    async def _finish_wait(self, wait: Wait) -> None:
        began, wakeup = time.monotonic(), _Wakeup(wait)
        self._waiting = True
        try:
            await wakeup.future
            self._wait = None
        except asyncio.CancelledError:
            if wait.timeout is not None:
                self._wait = Wait(wait.signal, wait.timeout - (time.monotonic() - began))
            raise
        finally:
            self._waiting = False
            wakeup.close()

    async def athrow(self, kind: Any, value: Any = None, traceback: Any = None) -> T:
        """Ends the operation. `aclose` calls it."""
        self._page, self._wait = iter(()), None
        self._steps.close()
        raise value or kind


def async_iterable(operation: Callable[P, Stream[T]]) -> Callable[P, AsyncGenerator[T, None]]:
    @functools.wraps(operation)
    def method(*args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return _AsyncItems(operation(*args, **kwargs), paged=False)

    return method


def paged(pages: Callable[P, Generator[Iterable[T], None, None]]) -> Callable[P, Generator[T, None, None]]:
    """Yields the items of each page, which spares them the way through the loop."""

    @functools.wraps(pages)
    def method(*args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        for page in pages(*args, **kwargs):
            yield from page

    return method


def async_paged(pages: Callable[P, Stream[Iterable[T]]]) -> Callable[P, AsyncGenerator[T, None]]:
    @functools.wraps(pages)
    def method(*args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return _AsyncItems(pages(*args, **kwargs), paged=True)

    return method


def only_in_asyncio(method: Callable[P, T]) -> Callable[P, T]:
    """Refuses a call that no event loop could await, and whose write would be lost."""

    @functools.wraps(method)
    def checked(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            raise TypeError("these sessions must be awaited: outside of async def, use blocking_sessions") from None
        return method(*args, **kwargs)

    return checked
