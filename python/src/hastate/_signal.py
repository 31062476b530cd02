# SPDX-License-Identifier: Apache-2.0
"""A one-time event."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator


class Signal:
    """Any thread can set it, and threads and event loops can wait for it. A callback may be called twice."""

    __slots__ = ("_callbacks", "is_set")

    def __init__(self) -> None:
        self._callbacks: dict[Callable[[], object], None] = {}
        self.is_set = False

    def set(self) -> None:
        self.is_set = True
        for callback in self._callbacks.copy():
            callback()

    def add(self, callback: Callable[[], object]) -> None:
        """Calls back when the signal is set, or at once if it is."""
        self._callbacks[callback] = None
        if self.is_set:
            callback()

    def remove(self, callback: Callable[[], object]) -> None:
        self._callbacks.pop(callback, None)

    @contextlib.contextmanager
    def calling(self, callback: Callable[[], object]) -> Generator[None]:
        """Calls back if the signal is set before or during the block."""
        self.add(callback)
        try:
            yield
        finally:
            self.remove(callback)
