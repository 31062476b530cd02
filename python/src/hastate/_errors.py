# SPDX-License-Identifier: Apache-2.0
"""Exceptions, and their translation from gRPC statuses."""

from __future__ import annotations

from collections.abc import Iterable

from google.protobuf import any_pb2

from .v1 import errors_pb2, session_pb2

STATUS_DETAILS = "grpc-status-details-bin"
_VALUE_LIMITS = ("bytes of the session value", "bytes of value", "bytes of data")


class Error(Exception):
    """The base of all hastate exceptions. Only OutcomeUnknown leaves the outcome of a write open."""


class NotPrimary(Error):
    """This server must not act as the primary now."""


class Fenced(NotPrimary):
    """The write carried an epoch that is over, and was not applied. Stop acting as the primary."""

    def __init__(self, message: str, epoch: int = 0, newest_epoch: int = 0, holder: str = "") -> None:
        super().__init__(message)
        self.epoch, self.newest_epoch, self.holder = epoch, newest_epoch, holder


class Conflict(Error):
    """The revision or offset did not match. `revision` is 0 if the session does not exist."""

    def __init__(self, message: str, revision: int = 0, end_offset: int = 0) -> None:
        super().__init__(message)
        self.revision, self.end_offset = revision, end_offset


class OutcomeUnknown(Error):
    """The write may or may not have been applied. Read the session back before writing again."""


class LimitExceeded(Error):
    """A size or count is above its limit."""

    def __init__(self, message: str, limit: str = "", maximum: int = 0, actual: int = 0) -> None:
        super().__init__(message)
        self.limit, self.maximum, self.actual = limit, maximum, actual


class NotFound(Error):
    """The session or group does not exist."""


class NoPrimary(Error):
    """No instance serves the group now."""


class InvalidArgument(Error, ValueError):
    """An argument or a setting is invalid."""


class PermissionDenied(Error):
    """The client's certificate does not allow the request."""


class Closed(Error):
    """The client was closed."""


class Unavailable(Error):
    """No node completed the request in time."""


class NoLeader(Unavailable):
    """The nodes know no Raft leader. Retry later, and check the quorum."""


class OtherCluster(Unavailable):
    """The endpoints now belong to another cluster than the one that first responded."""


# The client handles the following itself.


class Interrupted(Unavailable):
    """An attempt failed at a point where the node may have received it."""


class TimedOut(Interrupted):
    """A node did not respond in time."""


class Overloaded(Unavailable):
    """A node's queue is full."""


class Refused(Unavailable):
    """An endpoint refused a request without hastate's details: it may be a proxy or another program."""


class ClientExpired(Error):
    """The cluster has forgotten the client ID that deduplicates writes."""


class Compacted(Error):
    """The revision to resume a watch from is no longer kept."""


_BY_DETAIL: dict[str, type[Error]] = {
    "hastate.v1.AccessDenied": PermissionDenied,
    "hastate.v1.ClientExpired": ClientExpired,
    "hastate.v1.Compacted": Compacted,
    "hastate.v1.NotLeader": NoLeader,
    "hastate.v1.OtherCluster": OtherCluster,
    "hastate.v1.OutcomeUnknown": Interrupted,
}
_BY_CODE: dict[int, type[Error]] = {
    1: Interrupted,  # CANCELLED
    3: InvalidArgument,
    4: TimedOut,  # DEADLINE_EXCEEDED
    5: NotFound,
    7: Refused,  # PERMISSION_DENIED
    8: LimitExceeded,  # RESOURCE_EXHAUSTED
    12: Refused,  # UNIMPLEMENTED
    14: Interrupted,  # UNAVAILABLE
    16: Refused,  # UNAUTHENTICATED
}


def from_status(code: int, message: str, details: Iterable[any_pb2.Any], address: str) -> Error:
    """Returns the exception for a gRPC status, chosen by detail and code and never by text."""
    message = message or f"gRPC status {code}"
    for detail in details:
        if typed := _from_detail(detail, message):
            return typed
    kind = _BY_CODE.get(code, Error)
    return kind(f"{address}: {message}" if issubclass(kind, Unavailable) else message)


def from_item(item: session_pb2.PipelineResult | session_pb2.SharedWatchNotice, address: str) -> Error:
    """Returns the exception for one failed item of a stream."""
    return from_status(item.code, item.message, map(any_pb2.Any.FromString, item.details), address)


def _from_detail(detail: any_pb2.Any, message: str) -> Error | None:
    if detail.Unpack(fenced := errors_pb2.Fenced()):
        return Fenced(message, fenced.epoch, fenced.newest_epoch, fenced.holder)
    if detail.Unpack(conflict := errors_pb2.Conflict()):
        return Conflict(message, conflict.current_revision, conflict.current_offset)
    if detail.Unpack(limit := errors_pb2.LimitExceeded()):
        if "_queue_" in limit.limit:
            return Overloaded(message)
        if limit.limit in _VALUE_LIMITS:
            message += ": use a Conversation, or raise it up to 512KiB with hactl group set --session-value-bytes"
        return LimitExceeded(message, limit.limit, limit.maximum, limit.actual)
    kind = _BY_DETAIL.get(detail.TypeName())
    return kind(message) if kind else None
