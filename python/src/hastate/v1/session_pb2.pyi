# SPDX-License-Identifier: Apache-2.0
from hastate.v1 import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Session(_message.Message):
    __slots__ = ("group", "id", "owner", "value", "base_offset", "model_digest", "adapter", "pointers", "labels", "epoch", "ttl_ms", "revision", "create_revision", "written_age_ms")
    class PointersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    BASE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    MODEL_DIGEST_FIELD_NUMBER: _ClassVar[int]
    ADAPTER_FIELD_NUMBER: _ClassVar[int]
    POINTERS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CREATE_REVISION_FIELD_NUMBER: _ClassVar[int]
    WRITTEN_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    id: str
    owner: str
    value: bytes
    base_offset: int
    model_digest: str
    adapter: str
    pointers: _containers.ScalarMap[str, str]
    labels: _containers.ScalarMap[str, str]
    epoch: int
    ttl_ms: int
    revision: int
    create_revision: int
    written_age_ms: int
    def __init__(self, group: _Optional[str] = ..., id: _Optional[str] = ..., owner: _Optional[str] = ..., value: _Optional[bytes] = ..., base_offset: _Optional[int] = ..., model_digest: _Optional[str] = ..., adapter: _Optional[str] = ..., pointers: _Optional[_Mapping[str, str]] = ..., labels: _Optional[_Mapping[str, str]] = ..., epoch: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., revision: _Optional[int] = ..., create_revision: _Optional[int] = ..., written_age_ms: _Optional[int] = ...) -> None: ...

class PutRequest(_message.Message):
    __slots__ = ("request", "session", "if_revision", "if_absent", "epoch")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    IF_REVISION_FIELD_NUMBER: _ClassVar[int]
    IF_ABSENT_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    session: Session
    if_revision: int
    if_absent: bool
    epoch: int
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., session: _Optional[_Union[Session, _Mapping]] = ..., if_revision: _Optional[int] = ..., if_absent: _Optional[bool] = ..., epoch: _Optional[int] = ...) -> None: ...

class PutResponse(_message.Message):
    __slots__ = ("header", "revision")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    revision: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class AppendRequest(_message.Message):
    __slots__ = ("request", "group", "id", "offset", "data", "epoch", "trim_before", "owner", "ttl_ms", "labels")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    TRIM_BEFORE_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    id: str
    offset: int
    data: bytes
    epoch: int
    trim_before: int
    owner: str
    ttl_ms: int
    labels: _containers.ScalarMap[str, str]
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., id: _Optional[str] = ..., offset: _Optional[int] = ..., data: _Optional[bytes] = ..., epoch: _Optional[int] = ..., trim_before: _Optional[int] = ..., owner: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., labels: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AppendResponse(_message.Message):
    __slots__ = ("header", "revision", "end_offset")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    revision: int
    end_offset: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., revision: _Optional[int] = ..., end_offset: _Optional[int] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ("group", "id", "level", "offset")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    group: str
    id: str
    level: _common_pb2.ReadLevel
    offset: int
    def __init__(self, group: _Optional[str] = ..., id: _Optional[str] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ..., offset: _Optional[int] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ("header", "session", "staleness")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    session: Session
    staleness: _common_pb2.Staleness
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., session: _Optional[_Union[Session, _Mapping]] = ..., staleness: _Optional[_Union[_common_pb2.Staleness, _Mapping]] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("group", "prefix", "page_size", "page_token", "keys_only", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: str
    prefix: str
    page_size: int
    page_token: str
    keys_only: bool
    level: _common_pb2.ReadLevel
    def __init__(self, group: _Optional[str] = ..., prefix: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., keys_only: _Optional[bool] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("header", "sessions", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    sessions: _containers.RepeatedCompositeFieldContainer[Session]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., sessions: _Optional[_Iterable[_Union[Session, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class FindRequest(_message.Message):
    __slots__ = ("group", "prefix", "page_size", "page_token", "keys_only", "level", "labels")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    group: str
    prefix: str
    page_size: int
    page_token: str
    keys_only: bool
    level: _common_pb2.ReadLevel
    labels: _containers.ScalarMap[str, str]
    def __init__(self, group: _Optional[str] = ..., prefix: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., keys_only: _Optional[bool] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ..., labels: _Optional[_Mapping[str, str]] = ...) -> None: ...

class FindResponse(_message.Message):
    __slots__ = ("header", "sessions", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    sessions: _containers.RepeatedCompositeFieldContainer[Session]
    next_page_token: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., sessions: _Optional[_Iterable[_Union[Session, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class CountRequest(_message.Message):
    __slots__ = ("group", "prefix", "labels", "level", "paged", "page_token")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    PAGED_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    group: str
    prefix: str
    labels: _containers.ScalarMap[str, str]
    level: _common_pb2.ReadLevel
    paged: bool
    page_token: str
    def __init__(self, group: _Optional[str] = ..., prefix: _Optional[str] = ..., labels: _Optional[_Mapping[str, str]] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ..., paged: _Optional[bool] = ..., page_token: _Optional[str] = ...) -> None: ...

class CountResponse(_message.Message):
    __slots__ = ("header", "sessions", "bytes", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    sessions: int
    bytes: int
    next_page_token: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., sessions: _Optional[int] = ..., bytes: _Optional[int] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class DeletePrefixRequest(_message.Message):
    __slots__ = ("group", "prefix", "epoch", "paged", "page_token")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PAGED_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    group: str
    prefix: str
    epoch: int
    paged: bool
    page_token: str
    def __init__(self, group: _Optional[str] = ..., prefix: _Optional[str] = ..., epoch: _Optional[int] = ..., paged: _Optional[bool] = ..., page_token: _Optional[str] = ...) -> None: ...

class DeletePrefixResponse(_message.Message):
    __slots__ = ("header", "deleted", "next_page_token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    deleted: int
    next_page_token: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., deleted: _Optional[int] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class DeleteRequest(_message.Message):
    __slots__ = ("request", "group", "id", "if_revision", "epoch")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    IF_REVISION_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    id: str
    if_revision: int
    epoch: int
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., id: _Optional[str] = ..., if_revision: _Optional[int] = ..., epoch: _Optional[int] = ...) -> None: ...

class DeleteResponse(_message.Message):
    __slots__ = ("header", "deleted", "revision")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    deleted: bool
    revision: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., deleted: _Optional[bool] = ..., revision: _Optional[int] = ...) -> None: ...

class TouchRequest(_message.Message):
    __slots__ = ("request", "group", "id", "ttl_ms", "epoch")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    id: str
    ttl_ms: int
    epoch: int
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., id: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., epoch: _Optional[int] = ...) -> None: ...

class TouchResponse(_message.Message):
    __slots__ = ("header", "revision")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    revision: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., revision: _Optional[int] = ...) -> None: ...

class SessionOp(_message.Message):
    __slots__ = ("put", "append", "delete", "touch")
    PUT_FIELD_NUMBER: _ClassVar[int]
    APPEND_FIELD_NUMBER: _ClassVar[int]
    DELETE_FIELD_NUMBER: _ClassVar[int]
    TOUCH_FIELD_NUMBER: _ClassVar[int]
    put: PutRequest
    append: AppendRequest
    delete: DeleteRequest
    touch: TouchRequest
    def __init__(self, put: _Optional[_Union[PutRequest, _Mapping]] = ..., append: _Optional[_Union[AppendRequest, _Mapping]] = ..., delete: _Optional[_Union[DeleteRequest, _Mapping]] = ..., touch: _Optional[_Union[TouchRequest, _Mapping]] = ...) -> None: ...

class SessionOpResult(_message.Message):
    __slots__ = ("revision", "end_offset", "deleted")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    revision: int
    end_offset: int
    deleted: bool
    def __init__(self, revision: _Optional[int] = ..., end_offset: _Optional[int] = ..., deleted: _Optional[bool] = ...) -> None: ...

class BatchRequest(_message.Message):
    __slots__ = ("request", "ops")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    OPS_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    ops: _containers.RepeatedCompositeFieldContainer[SessionOp]
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., ops: _Optional[_Iterable[_Union[SessionOp, _Mapping]]] = ...) -> None: ...

class BatchResponse(_message.Message):
    __slots__ = ("header", "results")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    results: _containers.RepeatedCompositeFieldContainer[SessionOpResult]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., results: _Optional[_Iterable[_Union[SessionOpResult, _Mapping]]] = ...) -> None: ...

class WatchSessionsRequest(_message.Message):
    __slots__ = ("group", "prefix", "after_revision", "keys_only", "appends")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    AFTER_REVISION_FIELD_NUMBER: _ClassVar[int]
    KEYS_ONLY_FIELD_NUMBER: _ClassVar[int]
    APPENDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    prefix: str
    after_revision: int
    keys_only: bool
    appends: bool
    def __init__(self, group: _Optional[str] = ..., prefix: _Optional[str] = ..., after_revision: _Optional[int] = ..., keys_only: _Optional[bool] = ..., appends: _Optional[bool] = ...) -> None: ...

class SessionEvent(_message.Message):
    __slots__ = ("revision", "session", "deleted", "expired", "appended", "trim_before")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    APPENDED_FIELD_NUMBER: _ClassVar[int]
    TRIM_BEFORE_FIELD_NUMBER: _ClassVar[int]
    revision: int
    session: Session
    deleted: bool
    expired: bool
    appended: bool
    trim_before: int
    def __init__(self, revision: _Optional[int] = ..., session: _Optional[_Union[Session, _Mapping]] = ..., deleted: _Optional[bool] = ..., expired: _Optional[bool] = ..., appended: _Optional[bool] = ..., trim_before: _Optional[int] = ...) -> None: ...

class WatchSessionsResponse(_message.Message):
    __slots__ = ("header", "events", "revision")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    events: _containers.RepeatedCompositeFieldContainer[SessionEvent]
    revision: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., events: _Optional[_Iterable[_Union[SessionEvent, _Mapping]]] = ..., revision: _Optional[int] = ...) -> None: ...

class SharedWatchBegin(_message.Message):
    __slots__ = ("id", "watch", "window")
    ID_FIELD_NUMBER: _ClassVar[int]
    WATCH_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    id: int
    watch: WatchSessionsRequest
    window: int
    def __init__(self, id: _Optional[int] = ..., watch: _Optional[_Union[WatchSessionsRequest, _Mapping]] = ..., window: _Optional[int] = ...) -> None: ...

class SharedWatchMore(_message.Message):
    __slots__ = ("id", "bytes")
    ID_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    id: int
    bytes: int
    def __init__(self, id: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...

class SharedWatchRequest(_message.Message):
    __slots__ = ("end", "begin", "more")
    END_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    end: _containers.RepeatedScalarFieldContainer[int]
    begin: _containers.RepeatedCompositeFieldContainer[SharedWatchBegin]
    more: _containers.RepeatedCompositeFieldContainer[SharedWatchMore]
    def __init__(self, end: _Optional[_Iterable[int]] = ..., begin: _Optional[_Iterable[_Union[SharedWatchBegin, _Mapping]]] = ..., more: _Optional[_Iterable[_Union[SharedWatchMore, _Mapping]]] = ...) -> None: ...

class SharedWatchNotice(_message.Message):
    __slots__ = ("ids", "event", "bytes", "revision", "code", "message", "details")
    IDS_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[int]
    event: SessionEvent
    bytes: int
    revision: int
    code: int
    message: str
    details: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, ids: _Optional[_Iterable[int]] = ..., event: _Optional[_Union[SessionEvent, _Mapping]] = ..., bytes: _Optional[int] = ..., revision: _Optional[int] = ..., code: _Optional[int] = ..., message: _Optional[str] = ..., details: _Optional[_Iterable[bytes]] = ...) -> None: ...

class SharedWatchResponse(_message.Message):
    __slots__ = ("header", "notices")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    notices: _containers.RepeatedCompositeFieldContainer[SharedWatchNotice]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., notices: _Optional[_Iterable[_Union[SharedWatchNotice, _Mapping]]] = ...) -> None: ...

class OpenClientRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class OpenClientResponse(_message.Message):
    __slots__ = ("header", "client", "idle_ms", "window")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    client: int
    idle_ms: int
    window: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., client: _Optional[int] = ..., idle_ms: _Optional[int] = ..., window: _Optional[int] = ...) -> None: ...

class CloseClientRequest(_message.Message):
    __slots__ = ("client", "last_seq")
    CLIENT_FIELD_NUMBER: _ClassVar[int]
    LAST_SEQ_FIELD_NUMBER: _ClassVar[int]
    client: int
    last_seq: int
    def __init__(self, client: _Optional[int] = ..., last_seq: _Optional[int] = ...) -> None: ...

class CloseClientResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class PipelineItem(_message.Message):
    __slots__ = ("id", "request", "ops", "get")
    ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    OPS_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    id: int
    request: _common_pb2.RequestId
    ops: _containers.RepeatedCompositeFieldContainer[SessionOp]
    get: GetRequest
    def __init__(self, id: _Optional[int] = ..., request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., ops: _Optional[_Iterable[_Union[SessionOp, _Mapping]]] = ..., get: _Optional[_Union[GetRequest, _Mapping]] = ...) -> None: ...

class PipelineRequest(_message.Message):
    __slots__ = ("items",)
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[PipelineItem]
    def __init__(self, items: _Optional[_Iterable[_Union[PipelineItem, _Mapping]]] = ...) -> None: ...

class PipelineResult(_message.Message):
    __slots__ = ("id", "code", "message", "details", "results", "settled", "get")
    ID_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    id: int
    code: int
    message: str
    details: _containers.RepeatedScalarFieldContainer[bytes]
    results: _containers.RepeatedCompositeFieldContainer[SessionOpResult]
    settled: bool
    get: GetResponse
    def __init__(self, id: _Optional[int] = ..., code: _Optional[int] = ..., message: _Optional[str] = ..., details: _Optional[_Iterable[bytes]] = ..., results: _Optional[_Iterable[_Union[SessionOpResult, _Mapping]]] = ..., settled: _Optional[bool] = ..., get: _Optional[_Union[GetResponse, _Mapping]] = ...) -> None: ...

class PipelineResponse(_message.Message):
    __slots__ = ("header", "results", "leader_address")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    results: _containers.RepeatedCompositeFieldContainer[PipelineResult]
    leader_address: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., results: _Optional[_Iterable[_Union[PipelineResult, _Mapping]]] = ..., leader_address: _Optional[str] = ...) -> None: ...
