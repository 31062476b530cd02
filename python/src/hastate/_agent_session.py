# SPDX-License-Identifier: Apache-2.0
"""The session protocol of the OpenAI Agents SDK, without a dependency on it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from ._arguments import ID, Duration
from ._conversation import AsyncConversation
from ._sessions import SessionOperations


class AgentSession:
    """Keeps an agent's history in a conversation of JSON items. Pass it as `Runner.run(..., session=...)`."""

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

    async def get_items(self, limit: int | None = None) -> list[Any]:
        if limit is None:
            limit = getattr(self.session_settings, "limit", None)
        return [json.loads(item) for item in await self._conversation.items(limit)]

    async def add_items(self, items: list[Any]) -> None:
        await self._conversation.append(*(json.dumps(item, separators=(",", ":")).encode() for item in items))

    async def pop_item(self) -> Any:
        item = await self._conversation.pop()
        return None if item is None else json.loads(item)

    async def clear_session(self) -> None:
        await self._conversation.clear()
