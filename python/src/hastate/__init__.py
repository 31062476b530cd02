# SPDX-License-Identifier: Apache-2.0
"""Find a group's primary, keep sessions that survive failovers, and make a Python server a hastate instance."""

from ._agent_session import AgentSession
from ._asgi import PrimaryMiddleware
from ._batch import Batch, Result
from ._client import AsyncClient, AsyncSessions, Client, Sessions
from ._conversation import AsyncConversation, Conversation
from ._errors import (
    Closed,
    Conflict,
    Error,
    Fenced,
    InvalidArgument,
    LimitExceeded,
    NoLeader,
    NoPrimary,
    NotFound,
    NotPrimary,
    OtherCluster,
    OutcomeUnknown,
    PermissionDenied,
    Unavailable,
)
from ._instance import Instance, Work
from ._role import Lease
from ._target import TLS
from ._types import Change, Model, Primary, Session, Usage

__all__ = [
    "TLS",
    "AgentSession",
    "AsyncClient",
    "AsyncConversation",
    "AsyncSessions",
    "Batch",
    "Change",
    "Client",
    "Closed",
    "Conflict",
    "Conversation",
    "Error",
    "Fenced",
    "Instance",
    "InvalidArgument",
    "Lease",
    "LimitExceeded",
    "Model",
    "NoLeader",
    "NoPrimary",
    "NotFound",
    "NotPrimary",
    "OtherCluster",
    "OutcomeUnknown",
    "PermissionDenied",
    "Primary",
    "PrimaryMiddleware",
    "Result",
    "Session",
    "Sessions",
    "Unavailable",
    "Usage",
    "Work",
]
