# SPDX-License-Identifier: Apache-2.0
"""The values that the client returns."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from .v1 import common_pb2, group_pb2, session_pb2


@dataclass(frozen=True)
class Model:
    """One version of a model. The digest has the form "sha256:HEX". Without it, the name and version identify it."""

    name: str
    version: str = ""
    digest: str = ""


@dataclass(frozen=True)
class Primary:
    """The instance that serves a group. A vacant group has no node_id, and the epoch of its last primary."""

    group: str
    node_id: str = ""
    address: str = ""
    epoch: int = 0
    serving: bool = False
    """False while the group is vacant or its instance is being promoted."""
    model: Model | None = None
    gates: tuple[str, ...] = ()
    """Base URLs that forward to the primary, its own gate first. A watch updates them when the group changes."""
    unconfirmed: bool = False
    """Set by a watch when the lease has run out, or no node has confirmed it for three leases.

    There is then no node_id, and serving is False. The other fields describe the last primary, which may still run.
    """


@dataclass(frozen=True)
class Session:
    """A small record that survives failovers."""

    id: str
    value: bytes
    """The bytes of the session's stream from base_offset on."""
    base_offset: int
    revision: int
    create_revision: int
    epoch: int
    ttl: float | None
    owner: str
    labels: Mapping[str, str]
    pointers: Mapping[str, str]
    model_digest: str
    adapter: str

    @property
    def end_offset(self) -> int:
        """The offset for the next append. It is not meaningful after list(keys_only=True)."""
        return self.base_offset + len(self.value)


@dataclass(frozen=True)
class Change:
    """One item of a session watch. Without a session, it reports progress or a resync."""

    session: Session | None = None
    """The session after the change. Only its ID is set after a deletion."""
    deleted: bool = False
    expired: bool = False
    resync: bool = False
    """Changes were missed. Drop cached state: the current sessions follow."""
    revision: int = 0
    """Another watch can resume after this revision. It is 0 while the current sessions are listed."""
    appended: bool = False
    """The session's value continues that of its last change. Otherwise it is whole, and replaces what came before."""
    trim_before: int = 0
    """With `appended`: the session no longer keeps the bytes before this offset."""


@dataclass(frozen=True)
class Usage:
    """The number of some sessions, and their stored size as a quota counts it."""

    sessions: int
    bytes: int


def same_model(has: Model | None, wanted: Model) -> bool:
    """Compares the digests. If either model lacks one, it compares names and versions."""
    if not has:
        return False
    if has.digest and wanted.digest:
        return has.digest == wanted.digest
    return (has.name, has.version) == (wanted.name, wanted.version)


def to_model(ref: common_pb2.ModelRef) -> Model | None:
    return Model(ref.name, ref.version, ref.digest) if ref.ByteSize() else None


def to_primary(group: str, primary: group_pb2.Primary, gates: Iterable[str] = ()) -> Primary:
    serving = bool(primary.node_id) and primary.phase == group_pb2.GROUP_PHASE_SERVING
    model = to_model(primary.model)
    return Primary(group, primary.node_id, primary.address, primary.epoch, serving, model, tuple(gates))


def to_session(message: session_pb2.Session) -> Session:
    """Bypasses the constructor of a frozen class, which would take half of the time of a list."""
    labels, pointers = message.labels, message.pointers
    session = object.__new__(Session)
    fields = {
        "id": message.id,
        "value": message.value,
        "base_offset": message.base_offset,
        "revision": message.revision,
        "create_revision": message.create_revision,
        "epoch": message.epoch,
        "ttl": message.ttl_ms / 1000 or None,
        "owner": message.owner,
        "labels": dict(labels) if labels else {},
        "pointers": dict(pointers) if pointers else {},
        "model_digest": message.model_digest,
        "adapter": message.adapter,
    }
    object.__setattr__(session, "__dict__", fields)
    return session
