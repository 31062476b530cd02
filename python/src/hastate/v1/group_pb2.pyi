# SPDX-License-Identifier: Apache-2.0
from hastate.v1 import availability_pb2 as _availability_pb2
from hastate.v1 import common_pb2 as _common_pb2
from hastate.v1 import instance_pb2 as _instance_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GroupPhase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    GROUP_PHASE_UNSPECIFIED: _ClassVar[GroupPhase]
    GROUP_PHASE_VACANT: _ClassVar[GroupPhase]
    GROUP_PHASE_GRANTED: _ClassVar[GroupPhase]
    GROUP_PHASE_SERVING: _ClassVar[GroupPhase]

class SpareNeed(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SPARE_NEED_UNSPECIFIED: _ClassVar[SpareNeed]
    SPARE_NEED_TRIAL: _ClassVar[SpareNeed]
    SPARE_NEED_SETTLING: _ClassVar[SpareNeed]
    SPARE_NEED_LOAD: _ClassVar[SpareNeed]
    SPARE_NEED_LOST_SERVER: _ClassVar[SpareNeed]
    SPARE_NEED_NO_SERVER: _ClassVar[SpareNeed]

class TransitionKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TRANSITION_KIND_UNSPECIFIED: _ClassVar[TransitionKind]
    TRANSITION_KIND_INITIAL: _ClassVar[TransitionKind]
    TRANSITION_KIND_FAILOVER: _ClassVar[TransitionKind]
    TRANSITION_KIND_SWITCHOVER: _ClassVar[TransitionKind]
    TRANSITION_KIND_REGRANT: _ClassVar[TransitionKind]
    TRANSITION_KIND_FORCED: _ClassVar[TransitionKind]

class TransitionOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TRANSITION_OUTCOME_UNSPECIFIED: _ClassVar[TransitionOutcome]
    TRANSITION_OUTCOME_PENDING: _ClassVar[TransitionOutcome]
    TRANSITION_OUTCOME_SERVING: _ClassVar[TransitionOutcome]
    TRANSITION_OUTCOME_FAILED: _ClassVar[TransitionOutcome]
    TRANSITION_OUTCOME_CANCELLED: _ClassVar[TransitionOutcome]
GROUP_PHASE_UNSPECIFIED: GroupPhase
GROUP_PHASE_VACANT: GroupPhase
GROUP_PHASE_GRANTED: GroupPhase
GROUP_PHASE_SERVING: GroupPhase
SPARE_NEED_UNSPECIFIED: SpareNeed
SPARE_NEED_TRIAL: SpareNeed
SPARE_NEED_SETTLING: SpareNeed
SPARE_NEED_LOAD: SpareNeed
SPARE_NEED_LOST_SERVER: SpareNeed
SPARE_NEED_NO_SERVER: SpareNeed
TRANSITION_KIND_UNSPECIFIED: TransitionKind
TRANSITION_KIND_INITIAL: TransitionKind
TRANSITION_KIND_FAILOVER: TransitionKind
TRANSITION_KIND_SWITCHOVER: TransitionKind
TRANSITION_KIND_REGRANT: TransitionKind
TRANSITION_KIND_FORCED: TransitionKind
TRANSITION_OUTCOME_UNSPECIFIED: TransitionOutcome
TRANSITION_OUTCOME_PENDING: TransitionOutcome
TRANSITION_OUTCOME_SERVING: TransitionOutcome
TRANSITION_OUTCOME_FAILED: TransitionOutcome
TRANSITION_OUTCOME_CANCELLED: TransitionOutcome

class GroupPolicy(_message.Message):
    __slots__ = ("ttl_ms", "max_failovers", "calm_ms", "max_lag", "drain_ms", "promote_timeout_ms", "preferred_zone", "session_value_bytes", "off_site_failover", "session_quota_bytes")
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_FAILOVERS_FIELD_NUMBER: _ClassVar[int]
    CALM_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_LAG_FIELD_NUMBER: _ClassVar[int]
    DRAIN_MS_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    PREFERRED_ZONE_FIELD_NUMBER: _ClassVar[int]
    SESSION_VALUE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OFF_SITE_FAILOVER_FIELD_NUMBER: _ClassVar[int]
    SESSION_QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    ttl_ms: int
    max_failovers: int
    calm_ms: int
    max_lag: int
    drain_ms: int
    promote_timeout_ms: int
    preferred_zone: str
    session_value_bytes: int
    off_site_failover: bool
    session_quota_bytes: int
    def __init__(self, ttl_ms: _Optional[int] = ..., max_failovers: _Optional[int] = ..., calm_ms: _Optional[int] = ..., max_lag: _Optional[int] = ..., drain_ms: _Optional[int] = ..., promote_timeout_ms: _Optional[int] = ..., preferred_zone: _Optional[str] = ..., session_value_bytes: _Optional[int] = ..., off_site_failover: _Optional[bool] = ..., session_quota_bytes: _Optional[int] = ...) -> None: ...

class Group(_message.Message):
    __slots__ = ("name", "phase", "holder", "epoch", "ttl_ms", "last_renew", "revoked", "paused", "pause_reason", "held", "failovers_since_calm", "policy", "desired_model", "nomination", "last_holder", "release_reason", "revision", "transitions", "released_unix_ms", "release_detect_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_RENEW_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    PAUSE_REASON_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    FAILOVERS_SINCE_CALM_FIELD_NUMBER: _ClassVar[int]
    POLICY_FIELD_NUMBER: _ClassVar[int]
    DESIRED_MODEL_FIELD_NUMBER: _ClassVar[int]
    NOMINATION_FIELD_NUMBER: _ClassVar[int]
    LAST_HOLDER_FIELD_NUMBER: _ClassVar[int]
    RELEASE_REASON_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TRANSITIONS_FIELD_NUMBER: _ClassVar[int]
    RELEASED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    RELEASE_DETECT_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    phase: GroupPhase
    holder: str
    epoch: int
    ttl_ms: int
    last_renew: int
    revoked: bool
    paused: bool
    pause_reason: str
    held: bool
    failovers_since_calm: int
    policy: GroupPolicy
    desired_model: _common_pb2.ModelRef
    nomination: int
    last_holder: str
    release_reason: str
    revision: int
    transitions: int
    released_unix_ms: int
    release_detect_ms: int
    def __init__(self, name: _Optional[str] = ..., phase: _Optional[_Union[GroupPhase, str]] = ..., holder: _Optional[str] = ..., epoch: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., last_renew: _Optional[int] = ..., revoked: _Optional[bool] = ..., paused: _Optional[bool] = ..., pause_reason: _Optional[str] = ..., held: _Optional[bool] = ..., failovers_since_calm: _Optional[int] = ..., policy: _Optional[_Union[GroupPolicy, _Mapping]] = ..., desired_model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., nomination: _Optional[int] = ..., last_holder: _Optional[str] = ..., release_reason: _Optional[str] = ..., revision: _Optional[int] = ..., transitions: _Optional[int] = ..., released_unix_ms: _Optional[int] = ..., release_detect_ms: _Optional[int] = ...) -> None: ...

class Instance(_message.Message):
    __slots__ = ("group", "node_id", "address", "state", "reason", "model", "tags", "engine", "revision", "code", "spare_state")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    ENGINE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    SPARE_STATE_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    address: str
    state: _instance_pb2.InstanceState
    reason: str
    model: _common_pb2.ModelRef
    tags: InstanceTags
    engine: str
    revision: int
    code: str
    spare_state: str
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., address: _Optional[str] = ..., state: _Optional[_Union[_instance_pb2.InstanceState, str]] = ..., reason: _Optional[str] = ..., model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., tags: _Optional[_Union[InstanceTags, _Mapping]] = ..., engine: _Optional[str] = ..., revision: _Optional[int] = ..., code: _Optional[str] = ..., spare_state: _Optional[str] = ...) -> None: ...

class Spare(_message.Message):
    __slots__ = ("group", "node_id", "gpus", "state", "reason", "need", "rival_need", "holds", "locks", "last_start_ms", "asleep", "trial_due", "failure", "uncovered", "reserved")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    GPUS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    NEED_FIELD_NUMBER: _ClassVar[int]
    RIVAL_NEED_FIELD_NUMBER: _ClassVar[int]
    HOLDS_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    LAST_START_MS_FIELD_NUMBER: _ClassVar[int]
    ASLEEP_FIELD_NUMBER: _ClassVar[int]
    TRIAL_DUE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    UNCOVERED_FIELD_NUMBER: _ClassVar[int]
    RESERVED_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    gpus: str
    state: str
    reason: str
    need: SpareNeed
    rival_need: SpareNeed
    holds: bool
    locks: _containers.RepeatedScalarFieldContainer[str]
    last_start_ms: int
    asleep: bool
    trial_due: bool
    failure: str
    uncovered: _containers.RepeatedScalarFieldContainer[str]
    reserved: bool
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., gpus: _Optional[str] = ..., state: _Optional[str] = ..., reason: _Optional[str] = ..., need: _Optional[_Union[SpareNeed, str]] = ..., rival_need: _Optional[_Union[SpareNeed, str]] = ..., holds: _Optional[bool] = ..., locks: _Optional[_Iterable[str]] = ..., last_start_ms: _Optional[int] = ..., asleep: _Optional[bool] = ..., trial_due: _Optional[bool] = ..., failure: _Optional[str] = ..., uncovered: _Optional[_Iterable[str]] = ..., reserved: _Optional[bool] = ...) -> None: ...

class SpareMove(_message.Message):
    __slots__ = ("group", "node_id", "unix_ms", "state", "reason")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    unix_ms: int
    state: str
    reason: str
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., unix_ms: _Optional[int] = ..., state: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class ServerUptime(_message.Message):
    __slots__ = ("group", "node_id", "uptime_ms", "restarts", "last_event", "worker_node_ids")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    RESTARTS_FIELD_NUMBER: _ClassVar[int]
    LAST_EVENT_FIELD_NUMBER: _ClassVar[int]
    WORKER_NODE_IDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    uptime_ms: int
    restarts: int
    last_event: ServerEvent
    worker_node_ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., uptime_ms: _Optional[int] = ..., restarts: _Optional[int] = ..., last_event: _Optional[_Union[ServerEvent, _Mapping]] = ..., worker_node_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class ServerEvent(_message.Message):
    __slots__ = ("group", "node_id", "unix_ms", "kind", "reason", "returned_unix_ms", "output", "output_withheld")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RETURNED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_FIELD_NUMBER: _ClassVar[int]
    OUTPUT_WITHHELD_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    unix_ms: int
    kind: str
    reason: str
    returned_unix_ms: int
    output: _containers.RepeatedScalarFieldContainer[str]
    output_withheld: bool
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., unix_ms: _Optional[int] = ..., kind: _Optional[str] = ..., reason: _Optional[str] = ..., returned_unix_ms: _Optional[int] = ..., output: _Optional[_Iterable[str]] = ..., output_withheld: _Optional[bool] = ...) -> None: ...

class InstanceTags(_message.Message):
    __slots__ = ("no_failover", "priority", "zone")
    NO_FAILOVER_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    no_failover: bool
    priority: int
    zone: str
    def __init__(self, no_failover: _Optional[bool] = ..., priority: _Optional[int] = ..., zone: _Optional[str] = ...) -> None: ...

class Primary(_message.Message):
    __slots__ = ("group", "node_id", "address", "epoch", "phase", "valid_for_ms", "model")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    VALID_FOR_MS_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    address: str
    epoch: int
    phase: GroupPhase
    valid_for_ms: int
    model: _common_pb2.ModelRef
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., address: _Optional[str] = ..., epoch: _Optional[int] = ..., phase: _Optional[_Union[GroupPhase, str]] = ..., valid_for_ms: _Optional[int] = ..., model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ...) -> None: ...

class Transition(_message.Message):
    __slots__ = ("group", "number", "kind", "outcome", "to", "epoch_before", "epoch", "reason", "detected_by", "granted_unix_ms", "ended_unix_ms", "detect_ms", "grant_ms", "promote_ms", "serve_ms", "detail")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    EPOCH_BEFORE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DETECTED_BY_FIELD_NUMBER: _ClassVar[int]
    GRANTED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DETECT_MS_FIELD_NUMBER: _ClassVar[int]
    GRANT_MS_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_MS_FIELD_NUMBER: _ClassVar[int]
    SERVE_MS_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    group: str
    number: int
    kind: TransitionKind
    outcome: TransitionOutcome
    to: str
    epoch_before: int
    epoch: int
    reason: str
    detected_by: str
    granted_unix_ms: int
    ended_unix_ms: int
    detect_ms: int
    grant_ms: int
    promote_ms: int
    serve_ms: int
    detail: str
    def __init__(self, group: _Optional[str] = ..., number: _Optional[int] = ..., kind: _Optional[_Union[TransitionKind, str]] = ..., outcome: _Optional[_Union[TransitionOutcome, str]] = ..., to: _Optional[str] = ..., epoch_before: _Optional[int] = ..., epoch: _Optional[int] = ..., reason: _Optional[str] = ..., detected_by: _Optional[str] = ..., granted_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., detect_ms: _Optional[int] = ..., grant_ms: _Optional[int] = ..., promote_ms: _Optional[int] = ..., serve_ms: _Optional[int] = ..., detail: _Optional[str] = ..., **kwargs) -> None: ...

class GetPrimaryRequest(_message.Message):
    __slots__ = ("group", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: str
    level: _common_pb2.ReadLevel
    def __init__(self, group: _Optional[str] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ...) -> None: ...

class GetPrimaryResponse(_message.Message):
    __slots__ = ("header", "primary", "staleness", "gates")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    STALENESS_FIELD_NUMBER: _ClassVar[int]
    GATES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    primary: Primary
    staleness: _common_pb2.Staleness
    gates: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., primary: _Optional[_Union[Primary, _Mapping]] = ..., staleness: _Optional[_Union[_common_pb2.Staleness, _Mapping]] = ..., gates: _Optional[_Iterable[str]] = ...) -> None: ...

class WatchPrimaryRequest(_message.Message):
    __slots__ = ("group",)
    GROUP_FIELD_NUMBER: _ClassVar[int]
    group: str
    def __init__(self, group: _Optional[str] = ...) -> None: ...

class WatchPrimaryResponse(_message.Message):
    __slots__ = ("header", "node_id", "address", "epoch", "gates")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    GATES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    node_id: str
    address: str
    epoch: int
    gates: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., node_id: _Optional[str] = ..., address: _Optional[str] = ..., epoch: _Optional[int] = ..., gates: _Optional[_Iterable[str]] = ...) -> None: ...

class GetGroupRequest(_message.Message):
    __slots__ = ("group", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: str
    level: _common_pb2.ReadLevel
    def __init__(self, group: _Optional[str] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ...) -> None: ...

class GetGroupResponse(_message.Message):
    __slots__ = ("header", "group", "instances", "primary", "drain")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    INSTANCES_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    group: Group
    instances: _containers.RepeatedCompositeFieldContainer[Instance]
    primary: Primary
    drain: Drain
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., group: _Optional[_Union[Group, _Mapping]] = ..., instances: _Optional[_Iterable[_Union[Instance, _Mapping]]] = ..., primary: _Optional[_Union[Primary, _Mapping]] = ..., drain: _Optional[_Union[Drain, _Mapping]] = ...) -> None: ...

class ListGroupsRequest(_message.Message):
    __slots__ = ("level",)
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    level: _common_pb2.ReadLevel
    def __init__(self, level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ...) -> None: ...

class ListGroupsResponse(_message.Message):
    __slots__ = ("header", "groups", "instances", "primaries", "drains", "session_usage")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    INSTANCES_FIELD_NUMBER: _ClassVar[int]
    PRIMARIES_FIELD_NUMBER: _ClassVar[int]
    DRAINS_FIELD_NUMBER: _ClassVar[int]
    SESSION_USAGE_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    groups: _containers.RepeatedCompositeFieldContainer[Group]
    instances: _containers.RepeatedCompositeFieldContainer[Instance]
    primaries: _containers.RepeatedCompositeFieldContainer[Primary]
    drains: _containers.RepeatedCompositeFieldContainer[Drain]
    session_usage: _containers.RepeatedCompositeFieldContainer[SessionUsage]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., groups: _Optional[_Iterable[_Union[Group, _Mapping]]] = ..., instances: _Optional[_Iterable[_Union[Instance, _Mapping]]] = ..., primaries: _Optional[_Iterable[_Union[Primary, _Mapping]]] = ..., drains: _Optional[_Iterable[_Union[Drain, _Mapping]]] = ..., session_usage: _Optional[_Iterable[_Union[SessionUsage, _Mapping]]] = ...) -> None: ...

class SessionUsage(_message.Message):
    __slots__ = ("group", "sessions", "bytes")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    group: str
    sessions: int
    bytes: int
    def __init__(self, group: _Optional[str] = ..., sessions: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("groups", "after_revision")
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    AFTER_REVISION_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedScalarFieldContainer[str]
    after_revision: int
    def __init__(self, groups: _Optional[_Iterable[str]] = ..., after_revision: _Optional[int] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("header", "revision", "group", "primary", "transition", "heartbeat", "primaries", "deleted", "gates")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    TRANSITION_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    PRIMARIES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    GATES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    revision: int
    group: Group
    primary: Primary
    transition: Transition
    heartbeat: bool
    primaries: _containers.RepeatedCompositeFieldContainer[Primary]
    deleted: bool
    gates: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., revision: _Optional[int] = ..., group: _Optional[_Union[Group, _Mapping]] = ..., primary: _Optional[_Union[Primary, _Mapping]] = ..., transition: _Optional[_Union[Transition, _Mapping]] = ..., heartbeat: _Optional[bool] = ..., primaries: _Optional[_Iterable[_Union[Primary, _Mapping]]] = ..., deleted: _Optional[bool] = ..., gates: _Optional[_Iterable[str]] = ...) -> None: ...

class ConfigureRequest(_message.Message):
    __slots__ = ("request", "group", "policy", "desired_model", "clear_desired_model", "force")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    POLICY_FIELD_NUMBER: _ClassVar[int]
    DESIRED_MODEL_FIELD_NUMBER: _ClassVar[int]
    CLEAR_DESIRED_MODEL_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    policy: GroupPolicy
    desired_model: _common_pb2.ModelRef
    clear_desired_model: bool
    force: bool
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., policy: _Optional[_Union[GroupPolicy, _Mapping]] = ..., desired_model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., clear_desired_model: _Optional[bool] = ..., force: _Optional[bool] = ...) -> None: ...

class ConfigureResponse(_message.Message):
    __slots__ = ("header", "group")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    group: Group
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., group: _Optional[_Union[Group, _Mapping]] = ...) -> None: ...

class DeleteGroupRequest(_message.Message):
    __slots__ = ("request", "group", "sessions")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SESSIONS_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    sessions: bool
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., sessions: _Optional[bool] = ...) -> None: ...

class DeleteGroupResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class SwitchoverRequest(_message.Message):
    __slots__ = ("group", "to", "at_unix_ms", "reason")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    AT_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    group: str
    to: str
    at_unix_ms: int
    reason: str
    def __init__(self, group: _Optional[str] = ..., to: _Optional[str] = ..., at_unix_ms: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class SwitchoverResponse(_message.Message):
    __slots__ = ("header", "transition")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TRANSITION_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    transition: Transition
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., transition: _Optional[_Union[Transition, _Mapping]] = ...) -> None: ...

class CancelSwitchoverRequest(_message.Message):
    __slots__ = ("group",)
    GROUP_FIELD_NUMBER: _ClassVar[int]
    group: str
    def __init__(self, group: _Optional[str] = ...) -> None: ...

class CancelSwitchoverResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class Drain(_message.Message):
    __slots__ = ("group", "node_id", "to", "for_ms", "left_ms", "requests", "reason")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    FOR_MS_FIELD_NUMBER: _ClassVar[int]
    LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    to: str
    for_ms: int
    left_ms: int
    requests: int
    reason: str
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., to: _Optional[str] = ..., for_ms: _Optional[int] = ..., left_ms: _Optional[int] = ..., requests: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class FailoverRequest(_message.Message):
    __slots__ = ("group", "to", "force", "reason", "if_epoch")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    IF_EPOCH_FIELD_NUMBER: _ClassVar[int]
    group: str
    to: str
    force: bool
    reason: str
    if_epoch: int
    def __init__(self, group: _Optional[str] = ..., to: _Optional[str] = ..., force: _Optional[bool] = ..., reason: _Optional[str] = ..., if_epoch: _Optional[int] = ...) -> None: ...

class FailoverResponse(_message.Message):
    __slots__ = ("header", "transition")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TRANSITION_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    transition: Transition
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., transition: _Optional[_Union[Transition, _Mapping]] = ...) -> None: ...

class PauseRequest(_message.Message):
    __slots__ = ("group", "reason")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    group: str
    reason: str
    def __init__(self, group: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class PauseResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class ResumeRequest(_message.Message):
    __slots__ = ("group",)
    GROUP_FIELD_NUMBER: _ClassVar[int]
    group: str
    def __init__(self, group: _Optional[str] = ...) -> None: ...

class ResumeResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("group", "limit", "level", "ask_others", "with_output")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    ASK_OTHERS_FIELD_NUMBER: _ClassVar[int]
    WITH_OUTPUT_FIELD_NUMBER: _ClassVar[int]
    group: str
    limit: int
    level: _common_pb2.ReadLevel
    ask_others: bool
    with_output: bool
    def __init__(self, group: _Optional[str] = ..., limit: _Optional[int] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ..., ask_others: _Optional[bool] = ..., with_output: _Optional[bool] = ...) -> None: ...

class HistoryResponse(_message.Message):
    __slots__ = ("header", "transitions", "cancelled", "outages", "other_outages", "spare_moves", "server_events")
    class OutagesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: _availability_pb2.Outage
        def __init__(self, key: _Optional[int] = ..., value: _Optional[_Union[_availability_pb2.Outage, _Mapping]] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TRANSITIONS_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    OUTAGES_FIELD_NUMBER: _ClassVar[int]
    OTHER_OUTAGES_FIELD_NUMBER: _ClassVar[int]
    SPARE_MOVES_FIELD_NUMBER: _ClassVar[int]
    SERVER_EVENTS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    transitions: _containers.RepeatedCompositeFieldContainer[Transition]
    cancelled: _containers.RepeatedCompositeFieldContainer[Transition]
    outages: _containers.MessageMap[int, _availability_pb2.Outage]
    other_outages: _containers.RepeatedCompositeFieldContainer[_availability_pb2.Outage]
    spare_moves: _containers.RepeatedCompositeFieldContainer[SpareMove]
    server_events: _containers.RepeatedCompositeFieldContainer[ServerEvent]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., transitions: _Optional[_Iterable[_Union[Transition, _Mapping]]] = ..., cancelled: _Optional[_Iterable[_Union[Transition, _Mapping]]] = ..., outages: _Optional[_Mapping[int, _availability_pb2.Outage]] = ..., other_outages: _Optional[_Iterable[_Union[_availability_pb2.Outage, _Mapping]]] = ..., spare_moves: _Optional[_Iterable[_Union[SpareMove, _Mapping]]] = ..., server_events: _Optional[_Iterable[_Union[ServerEvent, _Mapping]]] = ...) -> None: ...
