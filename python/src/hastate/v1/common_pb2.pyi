# SPDX-License-Identifier: Apache-2.0
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class ReadLevel(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    READ_LEVEL_UNSPECIFIED: _ClassVar[ReadLevel]
    READ_LEVEL_LINEARIZABLE: _ClassVar[ReadLevel]
    READ_LEVEL_LOCAL: _ClassVar[ReadLevel]
READ_LEVEL_UNSPECIFIED: ReadLevel
READ_LEVEL_LINEARIZABLE: ReadLevel
READ_LEVEL_LOCAL: ReadLevel

class ReplyHeader(_message.Message):
    __slots__ = ("cluster_id", "node_id", "term", "revision")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node_id: str
    term: int
    revision: int
    def __init__(self, cluster_id: _Optional[str] = ..., node_id: _Optional[str] = ..., term: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class RequestId(_message.Message):
    __slots__ = ("client", "seq", "acked_below")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    ACKED_BELOW_FIELD_NUMBER: _ClassVar[int]
    client: int
    seq: int
    acked_below: int
    def __init__(self, client: _Optional[int] = ..., seq: _Optional[int] = ..., acked_below: _Optional[int] = ...) -> None: ...

class Staleness(_message.Message):
    __slots__ = ("leader_contact_ms", "leader_known")
    LEADER_CONTACT_MS_FIELD_NUMBER: _ClassVar[int]
    LEADER_KNOWN_FIELD_NUMBER: _ClassVar[int]
    leader_contact_ms: int
    leader_known: bool
    def __init__(self, leader_contact_ms: _Optional[int] = ..., leader_known: _Optional[bool] = ...) -> None: ...

class ModelRef(_message.Message):
    __slots__ = ("name", "version", "digest")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: str
    digest: str
    def __init__(self, name: _Optional[str] = ..., version: _Optional[str] = ..., digest: _Optional[str] = ...) -> None: ...
