# SPDX-License-Identifier: Apache-2.0
"""The session protocol of the OpenAI Agents SDK, without a dependency on it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from ._arguments import ID, Duration
from ._conversation import AsyncConversation
from ._sessions import SessionOperations
from ._steps import awaitable
from ._transaction import atomically


class AgentSession:
    """Keeps an agent's history in a conversation of JSON items. Pass it as `Runner.run(..., session=...)`.

    In a turn, all that a run adds is committed with the response.
    """

    def __init__(
        self,
        sessions: SessionOperations,
        session_id: ID,
        *,
        ttl: Duration | None = None,
        labels: Mapping[str, str] | None = None,
        session_settings: Any = None,
    ) -> None:
        self._conversation = AsyncConversation(sessions, session_id, ttl=ttl, labels=labels)
        self.session_id, self.session_settings = self._conversation.id, session_settings
        self._length: int | None = None  # when all items were last read, for a compaction of them

    async def get_items(self, limit: int | None = None) -> list[Any]:
        if limit is None:
            limit = getattr(self.session_settings, "limit", None)
        items = await self._conversation.items(limit)
        self._length = len(items) if limit is None or len(items) < limit else None
        return [json.loads(item) for item in items]

    async def add_items(self, items: list[Any]) -> None:
        self._length = None
        await self._conversation.append(*(json.dumps(item, separators=(",", ":")).encode() for item in items))

    async def pop_item(self) -> Any:
        self._length = None
        item = await self._conversation.pop()
        return None if item is None else json.loads(item)

    async def clear_session(self) -> None:
        self._length = None
        await self._conversation.clear()

    async def _atomic_replace_items(self, items: list[Any]) -> bool:
        """The SDK's hook for a compaction, which would otherwise be two commits."""
        async with atomically(self._conversation._sessions):
            await self._conversation.append(at=self._length)  # fails if an item was added that the summary lacks
            await self.clear_session()  # a subclass may have overridden these two, as to encrypt the items
            await self.add_items(items)
            await awaitable(self._conversation._keep_options)()  # a purge must find the summary
        return True
