# SPDX-License-Identifier: Apache-2.0
"""Checks and conversions of arguments."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from datetime import timedelta
from numbers import Real
from typing import TypeVar
from uuid import UUID

from ._errors import InvalidArgument

T = TypeVar("T")
ID = str | UUID
Duration = float | timedelta


def to_id(id: ID) -> str:
    return str(id) if isinstance(id, UUID) else id


def seconds(name: str, value: Duration) -> float:
    number = value.total_seconds() if isinstance(value, timedelta) else value
    if not isinstance(number, Real):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(value).__name__}")
    if not 0 < number < 1e9:
        raise InvalidArgument(f"{name} must be a positive number of seconds below 1e9, not {value!r}")
    return number


def deadline_in(timeout: Duration | None, default: float) -> float:
    return time.monotonic() + (default if timeout is None else seconds("timeout", timeout))


def ttl_ms(ttl: Duration | None) -> int:
    return 0 if ttl is None else math.ceil(seconds("ttl", ttl) * 1000)


def required(name: str, value: T, kind: type[T]) -> T:
    """Checks an argument's type. Protobuf would take None for an empty value, which overwrites a session."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} must be {kind.__name__}, not {type(value).__name__}")
    return value


def text_map(name: str, entries: Mapping[str, str] | None) -> dict[str, str]:
    """Checks labels or pointers. Protobuf's own error would not name the argument."""
    if not isinstance(entries, Mapping | None):
        raise TypeError(f"{name} must be a mapping, not {type(entries).__name__}")
    return {
        required(f"a name in {name}", key, str): required(f"{name}[{key!r}]", value, str)
        for key, value in (entries or {}).items()
    }
