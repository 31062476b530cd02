# SPDX-License-Identifier: Apache-2.0
"""The role of an instance: epochs, the lease, work in flight, and the order of the callbacks."""

from __future__ import annotations

import logging
import math
import operator
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Generic, TypeVar

from ._client import Sessions, as_blocking
from ._errors import Error, Fenced, InvalidArgument, NotPrimary
from ._sessions import LEASED, SessionOperations
from ._signal import Signal
from ._steps import Steps, Wait, awaitable
from ._types import Model
from .v1 import instance_pb2 as pb

S = TypeVar("S", bound=SessionOperations)
log = logging.getLogger("hastate")

CLOCK_RATE_ERROR = 0.01  # a lease is counted shorter by this fraction
EXPIRY_POLL = 0.05  # timers stop while the host is suspended, and the lease's clock does not


def boot_time() -> float:
    """Reads the clock of leases. Unlike time.monotonic(), it includes the time that the host was suspended."""
    if sys.platform != "linux":
        raise Error("an Instance needs Linux, like the hanode beside it")
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Lease(Generic[S]):
    """One uninterrupted period as the primary."""

    def __init__(self, role: Role[S], epoch: int, sessions: S) -> None:
        self.epoch = epoch
        self.sessions = sessions
        """The group's sessions. Writes carry this lease's epoch, and raise Fenced once another has begun."""
        self._role = role
        self._valid_until = 0.0
        self._ends_at = math.inf
        self._serving = self._draining = False
        self._cause = "the lease has expired"
        self._ended = Signal()
        self._drain = Signal()  # set from the start of a drain, and replaced if that is canceled
        self._background: threading.Thread | None = None  # runs while_primary

    @property
    def blocking_sessions(self) -> Sessions:
        """`sessions`, for code that does not use asyncio."""
        return as_blocking(self.sessions)

    @property
    def ended(self) -> bool:
        """Whether this period has ended permanently."""
        return self._ended.is_set

    @property
    def draining(self) -> bool:
        """Whether a planned change of the primary waits for the running requests. An endless stream should end then."""
        return self._drain.is_set

    @awaitable
    def wait_for_drain(self) -> Steps[None]:
        """Returns when `draining` is true."""
        while not self.draining:
            yield Wait(self._drain)

    def _show_drain(self, announced: bool) -> None:
        if announced or self._draining:
            self._drain.set()
        elif self.draining:
            self._drain = Signal()

    def check(self) -> None:
        """Raises NotPrimary unless the lease is valid now. Call it before each action that others can see."""
        if self.ended or boot_time() >= self._valid_until:
            raise NotPrimary(f"epoch {self.epoch}: {self._cause}")

    def wait(self, timeout: float | None = None) -> bool:
        """Blocks until this period has ended or `timeout` seconds have passed, and returns `ended`."""
        over = threading.Event()
        with self._ended.calling(over.set):
            return over.wait(timeout)

    def resign(self, cause: str = "this server has resigned") -> None:
        """Ends this period at once. The cluster chooses a primary again, which may be this server."""
        self._role.resign(self, cause)

    def progress(self, steps: int = 1) -> None:
        """Reports units of work, such as decode steps, which tell a busy engine from a hung one."""
        self._role.progress(steps)


class Role(Generic[S]):
    """All fields, including those of leases, are guarded by `changed`."""

    def __init__(self, sessions: Callable[[int], S], notify: Callable[[str, object], None]) -> None:
        self.changed = threading.Condition()
        self.version = 0  # grows when the node must hear of a change at once
        self.state, self.reason = pb.INSTANCE_STATE_READY, ""
        self.model: Model | None = None
        self.lease: Lease[S] | None = None
        self.closed = False
        self.has_background = False  # while_primary is registered
        self.turns: list[str] = []  # the patterns that the gates are told
        self.newest = 0
        self.in_flight = self.queued = self.steps = 0
        self.progressed_at = time.monotonic()
        self.demote_error = ""
        self._newest_is_over = False
        self._sessions, self._notify = sessions, notify
        self._callbacks = ThreadPoolExecutor(1, "hastate-callback")  # one thread keeps them in order
        self._demotion: tuple[Lease[S], Future[None]] | None = None

    def touch(self) -> None:
        self.version += 1
        self.changed.notify_all()

    def set_state(self, state: pb.InstanceState, reason: str = "") -> None:
        with self.changed:
            self.state, self.reason = state, reason
            self.touch()

    def progress(self, steps: int, queued: int | None = None) -> None:
        if not all(0 <= operator.index(count) < 2**32 for count in (steps, queued or 0)):
            raise InvalidArgument(f"steps and queued must be counts, not {steps} and {queued}")
        with self.changed:
            if queued is not None:
                self.queued = queued
            if steps:
                self.steps += steps
                self.progressed_at = time.monotonic()

    def enter(self) -> Lease[S]:
        with self.changed:
            lease = self.lease
            if not lease or not lease._serving:
                raise NotPrimary("this server is not the primary")
            is_nested = self.in_flight and LEASED.get() is lease.sessions
            if lease._draining and not is_nested:
                raise NotPrimary("this server is draining")
            lease.check()
            if not self.in_flight:
                self.progressed_at = time.monotonic()
            self.in_flight += 1
            return lease

    def leased_sessions(self) -> S:
        if not (lease := self.lease):
            raise NotPrimary("this server is not the primary")
        return lease.sessions

    def leave(self) -> None:
        with self.changed:
            self.in_flight -= 1
            self.progressed_at = time.monotonic()
            if not self.in_flight:
                self.changed.notify_all()

    def _fenced(self, epoch: int) -> Fenced:
        return Fenced(f"epoch {epoch} is over: the newest is {self.newest}", epoch, self.newest)

    def promote(self, epoch: int, start: float, length: float, timeout: float, draining: bool) -> None:
        """Begins or renews a lease that counts from `start`, and waits for on_promote."""
        valid_until = start + length * (1 - CLOCK_RATE_ERROR)
        with self.changed:
            if epoch < self.newest or (epoch == self.newest and self._newest_is_over):
                raise self._fenced(epoch)
            if boot_time() >= valid_until:
                raise Error("the lease expired before the promotion arrived")
            lease = self.lease
            if not lease or lease.epoch != epoch:
                lease = self._begin(epoch, length)
            lease._valid_until = max(lease._valid_until, valid_until)
            lease._show_drain(draining)
            if lease._serving:
                lease._ends_at = lease._valid_until
                self._start_background(lease)
            if not self.changed.wait_for(lambda: lease._serving or lease.ended, timeout):
                raise Error("on_promote has not returned yet")
            if lease.ended:
                raise Error(lease._cause)

    def _begin(self, epoch: int, length: float) -> Lease[S]:
        if self.closed:
            raise Error("the server is shutting down")
        if self.state != pb.INSTANCE_STATE_READY or self.demote_error:
            raise Error(f"the server is not ready: {self.demote_error or self.reason}")
        self.end(f"epoch {epoch} has begun")
        self.newest, self._newest_is_over = epoch, False
        lease = self.lease = Lease(self, epoch, self._sessions(epoch))
        lease.sessions._on_fenced = self._fence
        self._callbacks.submit(self._run_promotion, lease, boot_time(), length)
        return lease

    def _run_promotion(self, lease: Lease[S], began: float, length: float) -> None:
        error = self._call("on_promote", lease)
        with self.changed:
            if self.lease is not lease:
                return
            if error:
                self.end(error)
                return
            # The node renews only after its first call returns, so the renewal may be as late as on_promote was
            # slow. That delays only on_demote: check() fails as soon as the lease has expired.
            now = boot_time()
            lease._serving, lease._ends_at = True, min(now + length, lease._valid_until + now - began)
            self._start_background(lease)
            self.touch()

    def _start_background(self, lease: Lease[S]) -> None:
        if self.has_background and not lease._background and boot_time() < lease._valid_until:
            lease._background = threading.Thread(
                target=self._run_background, args=(lease,), name="hastate-primary", daemon=True
            )
            lease._background.start()

    def _run_background(self, lease: Lease[S]) -> None:
        if error := self._call("while_primary", lease):
            self.resign(lease, error)

    def resign(self, lease: Lease[S], cause: str) -> None:
        with self.changed:
            if self.lease is lease:
                self._newest_is_over = True
                self.end(cause)

    def _run_demotion(self, lease: Lease[S]) -> None:
        if lease._background:
            lease._background.join()
        error = self._call("on_demote", lease)
        with self.changed:
            self.demote_error = error
            self.touch()

    def _call(self, name: str, lease: Lease[S]) -> str:
        LEASED.set(lease.sessions)
        try:
            self._notify(name, lease)
        except BaseException as error:  # nothing else would see it in this thread
            if name == "while_primary" and isinstance(error, NotPrimary):
                return str(error)
            log.exception("%s failed for epoch %d", name, lease.epoch)
            return f"{name} failed: {error!r}"
        return ""

    def end(self, cause: str) -> None:
        """Ends the current lease, if any, and schedules on_demote."""
        if lease := self.lease:
            log.info("epoch %d ended: %s", lease.epoch, cause)
            self.lease, lease._cause = None, cause
            lease._ended.set()
            self._schedule_demotion(lease)
            self.touch()

    def _schedule_demotion(self, lease: Lease[S]) -> None:
        self._demotion = lease, self._callbacks.submit(self._run_demotion, lease)
        self._demotion[1].add_done_callback(self.wake)

    def wake(self, *_: object) -> None:
        with self.changed:
            self.changed.notify_all()

    def _fence(self, error: Fenced) -> None:
        with self.changed:
            if self.lease and self.lease.epoch == error.epoch:
                self.end("the cluster has fenced it")
            if error.epoch == self.newest:
                self._newest_is_over = True

    def is_stopped(self) -> bool:
        """Whether nothing runs under any epoch."""
        return not self.lease and not self.in_flight and (not self._demotion or self._demotion[1].done())

    def demote(self, epoch: int, grace: float, timeout: float) -> None:
        """Ends an epoch permanently, and returns when its work has stopped. That work may finish within `grace`."""
        deadline = time.monotonic() + timeout
        with self.changed:
            if epoch < self.newest:
                raise self._fenced(epoch)
            lease = self.lease
            if lease and lease.epoch == epoch and grace:
                lease._draining = True  # renewals still succeed, and keep the running work valid
                lease._show_drain(True)
                self.touch()
                self.changed.wait_for(lambda: not self.in_flight or lease.ended, min(grace, timeout))
                if epoch < self.newest:
                    raise self._fenced(epoch)
            self.newest, self._newest_is_over = epoch, True
            if self.demote_error and self._demotion and self._demotion[1].done() and not self.closed:
                self._schedule_demotion(self._demotion[0])
            self.end("this server was demoted")
            self.touch()
            if not self.changed.wait_for(self.is_stopped, deadline - time.monotonic()):
                raise Error(f"{self.in_flight} requests or on_demote are still running")
            if self.demote_error:
                raise Error(self.demote_error)

    def expire_leases(self) -> None:
        """Ends each lease that is not renewed, until the role is closed."""
        with self.changed:
            while not self.closed:
                if self.lease and boot_time() >= self.lease._ends_at:
                    self.end("the lease has expired")
                self.changed.wait(EXPIRY_POLL if self.lease else None)

    def close(self, timeout: float) -> None:
        with self.changed:
            self.closed = True
            self.end("the server is shutting down")
            self.touch()
            if not self.changed.wait_for(self.is_stopped, timeout):
                log.warning("%d requests or on_demote are still running at shutdown", self.in_flight)
        self._callbacks.shutdown(wait=False)
