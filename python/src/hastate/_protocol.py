# SPDX-License-Identifier: Apache-2.0
"""The types of ASGI."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
Application = Callable[[Scope, Receive, Send], Awaitable[None]]


def header(holder: Scope | Message, name: bytes) -> bytes:
    """Returns the first value of a request's or a response's header, or nothing. `name` is in lowercase."""
    return next((bytes(value) for key, value in holder.get("headers", ()) if key.lower() == name), b"")
