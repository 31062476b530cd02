# SPDX-License-Identifier: Apache-2.0
"""What waits for sockets and timers: the program's asyncio loop, or else one of its threads that waits for a call."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import heapq
import itertools
import os
import selectors
import socket
import threading
import time
from collections.abc import Callable
from typing import Any, Protocol

from ._signal import Signal

Callback = Callable[[], object]
READ_BYTES = 256 << 10


class Timer(Protocol):
    def cancel(self) -> None: ...


class Transport(Protocol):
    def write(self, data: bytes) -> None: ...
    def abort(self) -> None: ...


class BlockingLoop:
    """The part of an asyncio loop that the client needs, without a thread of its own.

    A thread enters it to run an operation. One of the threads that wait polls for all, and the others sleep.
    """

    def __init__(self) -> None:
        self.owner = 0  # the thread that is inside
        self.polled_at = time.monotonic()
        self._lock = threading.RLock()
        self._owners: list[int] = []  # a finalizer or a signal handler may enter again
        self._ready: collections.deque[Callback] = collections.deque()
        self._timers: list[tuple[float, int, _Timer]] = []
        self._order = itertools.count()
        self._poller: _Waiter | None = None
        self._sleepers: dict[_Waiter, None] = {}
        self._selector = selectors.DefaultSelector()
        self._bell, self._ringer = socket.socketpair()
        self._bell.setblocking(False)
        self._ringer.setblocking(False)
        self._selector.register(self._bell, selectors.EVENT_READ, lambda _: self._bell.recv(4096))

    def __enter__(self) -> None:
        self._lock.acquire()
        self._owners.append(self.owner)
        self.owner = threading.get_ident()

    def __exit__(self, *_: object) -> None:
        try:
            if self._ready and len(self._owners) == 1:
                self._run_ready()
        finally:
            self._leave()

    def _leave(self) -> None:
        self.owner = self._owners.pop()
        self._lock.release()

    def call_soon(self, callback: Callback) -> None:
        self._ready.append(callback)

    def call_soon_threadsafe(self, callback: Callback) -> None:
        self._ready.append(callback)
        if self.owner != threading.get_ident():
            self.interrupt()

    def call_later(self, delay: float, callback: Callback) -> Timer:
        timer = _Timer(callback)
        heapq.heappush(self._timers, (time.monotonic() + delay, next(self._order), timer))
        if self._poller and self._timers[0][2] is timer:
            self.interrupt()
        return timer

    def interrupt(self) -> None:
        """Makes the poll return."""
        with contextlib.suppress(OSError):  # it is about to already
            self._ringer.send(b"!")

    def watch(self, sock: socket.socket, events: int, callback: Callable[[int], object]) -> None:
        """Replaces the events that a socket is polled for. 0 removes it."""
        with contextlib.suppress(KeyError):
            self._selector.unregister(sock)
        if events:
            self._selector.register(sock, events, callback)
        if self._poller:
            self.interrupt()

    def catch_up(self) -> None:
        """Handles what has happened while no thread was waiting, such as the end of a connection."""
        if not self._poller:
            self._poll(_Waiter(self), Signal(), 0)

    def wait(self, signal: Signal, timeout: float | None) -> None:
        """Leaves the loop until the signal is set or the timeout has passed."""
        waiter = _Waiter(self)
        deadline = None if timeout is None else time.monotonic() + timeout
        signal.add(waiter.wake)
        try:
            self._run_ready()
            while not signal.is_set:
                left = None if deadline is None else max(0.0, deadline - time.monotonic())
                if self._poller and self._poller.thread != waiter.thread:
                    self._sleep(waiter, left)
                else:
                    self._poll(waiter, signal, left)
                if deadline is not None and time.monotonic() >= deadline:
                    return
        finally:
            signal.remove(waiter.wake)
            if self._sleepers and not self._poller:
                next(reversed(self._sleepers)).wake()  # to take over

    def _sleep(self, waiter: _Waiter, timeout: float | None) -> None:
        self._sleepers[waiter] = None
        self._leave()
        try:
            waiter.turn.acquire(timeout=-1 if timeout is None else timeout)
        finally:
            self.__enter__()
            del self._sleepers[waiter]

    def _poll(self, waiter: _Waiter, signal: Signal, timeout: float | None) -> None:
        if self._timers:
            due = max(0.0, self._timers[0][0] - time.monotonic())
            timeout = due if timeout is None else min(timeout, due)
        outer, self._poller = self._poller, waiter
        waiter.polls = True
        self._leave()
        try:
            events = self._selector.select(0 if signal.is_set or self._ready else timeout)
        finally:
            waiter.polls = False
            self.__enter__()
            self._poller = outer

        self.polled_at = time.monotonic()
        for key, mask in events:
            with contextlib.suppress(BlockingIOError):
                key.data(mask)
        while self._timers and self._timers[0][0] <= self.polled_at:
            self._ready.append(heapq.heappop(self._timers)[2].fire)
        self._run_ready()

    def _run_ready(self) -> None:
        while self._ready:
            self._ready.popleft()()

    def abandon(self) -> None:
        """Closes a forked process's copies of the sockets, without disturbing its parent."""
        for key in list(self._selector.get_map().values()):
            if isinstance(key.fileobj, socket.socket):
                key.fileobj.close()
        self._selector.close()
        self._ringer.close()


class _Timer:
    def __init__(self, callback: Callback) -> None:
        self._callback: Callback | None = callback

    def cancel(self) -> None:
        self._callback = None

    def fire(self) -> None:
        if self._callback:
            self._callback()


class _Waiter:
    """A thread in BlockingLoop.wait."""

    __slots__ = ("loop", "polls", "thread", "turn")

    def __init__(self, loop: BlockingLoop) -> None:
        self.loop = loop
        self.thread = threading.get_ident()
        self.polls = False
        self.turn = threading.Lock()
        self.turn.acquire()

    def wake(self) -> None:
        if self.polls:
            self.loop.interrupt()
            return
        try:  # noqa: SIM105 (every call passes here)
            self.turn.release()
        except RuntimeError:  # it was woken already
            pass


class _BlockingTransport:
    def __init__(self, loop: BlockingLoop, sock: socket.socket, protocol: asyncio.BufferedProtocol) -> None:
        self._loop = loop
        self._socket = sock
        self._protocol = protocol
        self._unsent = bytearray()
        loop.watch(sock, selectors.EVENT_READ, self._handle)

    def write(self, data: bytes) -> None:
        if self._unsent:
            self._unsent += data
        elif (sent := self._send(data)) < len(data):
            self._unsent += data[sent:]
            self._loop.watch(self._socket, selectors.EVENT_READ | selectors.EVENT_WRITE, self._handle)

    def abort(self, cause: Exception | None = None) -> None:
        if self._socket.fileno() >= 0:
            self._loop.watch(self._socket, 0, self._handle)
            self._socket.close()
            self._loop.call_soon(lambda: self._protocol.connection_lost(cause))

    def _send(self, data: bytes | bytearray) -> int:
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0
        except OSError as error:
            self.abort(error)
            return len(data)

    def _handle(self, events: int) -> None:
        if events & selectors.EVENT_WRITE and self._unsent:
            del self._unsent[: self._send(self._unsent)]
            if not self._unsent and self._socket.fileno() >= 0:
                self._loop.watch(self._socket, selectors.EVENT_READ, self._handle)
        try:
            if size := self._socket.recv_into(self._protocol.get_buffer(READ_BYTES)):
                self._protocol.buffer_updated(size)
            else:
                self.abort()
        except BlockingIOError:
            pass
        except OSError as error:
            self.abort(error)
        except BaseException:  # such as KeyboardInterrupt, in the middle of a frame
            self.abort()
            raise


Loop = asyncio.AbstractEventLoop | BlockingLoop
_blocking: list[BlockingLoop] = []  # made on first use
_creating = threading.RLock()
_attaching: set[asyncio.Task[Any]] = set()  # asyncio keeps no reference to a task


def blocking_loop() -> BlockingLoop:
    if not _blocking:
        with _creating:
            if not _blocking:
                _blocking.append(BlockingLoop())
    return _blocking[0]


def current_loop() -> Loop:
    """Returns the loop that runs the calling operation."""
    if _blocking and _blocking[0].owner == threading.get_ident():
        return _blocking[0]
    return asyncio.get_running_loop()


def call_soon(loop: Loop, callback: Callback) -> bool:
    """Schedules a callback from any thread. Returns False if the loop is closed."""
    try:
        loop.call_soon_threadsafe(callback)
    except RuntimeError:
        return False
    return True


def attach(loop: Loop, sock: socket.socket, protocol: asyncio.BufferedProtocol) -> None:
    """Has a loop pass what a connected socket receives to a protocol."""
    sock.setblocking(False)
    if isinstance(loop, BlockingLoop):
        transport: Any = _BlockingTransport(loop, sock, protocol)
        protocol.connection_made(transport)
        return

    def finish(task: asyncio.Task[Any]) -> None:
        _attaching.discard(task)
        if task.cancelled() or task.exception():
            sock.close()
            protocol.connection_lost(None)

    task = loop.create_task(loop.create_connection(lambda: protocol, sock=sock))
    task.add_done_callback(finish)
    _attaching.add(task)


def _forget_parent() -> None:
    if _blocking:
        _blocking.pop().abandon()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_parent)
