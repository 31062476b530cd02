# SPDX-License-Identifier: Apache-2.0
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class NotLeader(_message.Message):
    __slots__ = ("leader_id", "leader_address")
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    leader_id: str
    leader_address: str
    def __init__(self, leader_id: _Optional[str] = ..., leader_address: _Optional[str] = ...) -> None: ...

class Fenced(_message.Message):
    __slots__ = ("group", "epoch", "newest_epoch", "holder")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NEWEST_EPOCH_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    group: str
    epoch: int
    newest_epoch: int
    holder: str
    def __init__(self, group: _Optional[str] = ..., epoch: _Optional[int] = ..., newest_epoch: _Optional[int] = ..., holder: _Optional[str] = ...) -> None: ...

class OutcomeUnknown(_message.Message):
    __slots__ = ("reason",)
    REASON_FIELD_NUMBER: _ClassVar[int]
    reason: str
    def __init__(self, reason: _Optional[str] = ...) -> None: ...

class Compacted(_message.Message):
    __slots__ = ("oldest_revision", "newest_revision")
    OLDEST_REVISION_FIELD_NUMBER: _ClassVar[int]
    NEWEST_REVISION_FIELD_NUMBER: _ClassVar[int]
    oldest_revision: int
    newest_revision: int
    def __init__(self, oldest_revision: _Optional[int] = ..., newest_revision: _Optional[int] = ...) -> None: ...

class LimitExceeded(_message.Message):
    __slots__ = ("limit", "maximum", "actual")
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    MAXIMUM_FIELD_NUMBER: _ClassVar[int]
    ACTUAL_FIELD_NUMBER: _ClassVar[int]
    limit: str
    maximum: int
    actual: int
    def __init__(self, limit: _Optional[str] = ..., maximum: _Optional[int] = ..., actual: _Optional[int] = ...) -> None: ...

class Conflict(_message.Message):
    __slots__ = ("key", "current_revision", "current_offset", "reason")
    KEY_FIELD_NUMBER: _ClassVar[int]
    CURRENT_REVISION_FIELD_NUMBER: _ClassVar[int]
    CURRENT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    key: str
    current_revision: int
    current_offset: int
    reason: str
    def __init__(self, key: _Optional[str] = ..., current_revision: _Optional[int] = ..., current_offset: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class ClientExpired(_message.Message):
    __slots__ = ("client",)
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    client: int
    def __init__(self, client: _Optional[int] = ...) -> None: ...

class OtherCluster(_message.Message):
    __slots__ = ("node_id", "cluster_id", "meant")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MEANT_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    cluster_id: str
    meant: str
    def __init__(self, node_id: _Optional[str] = ..., cluster_id: _Optional[str] = ..., meant: _Optional[str] = ...) -> None: ...
