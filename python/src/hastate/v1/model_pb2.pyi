# SPDX-License-Identifier: Apache-2.0
from hastate.v1 import common_pb2 as _common_pb2
from hastate.v1 import instance_pb2 as _instance_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RolloutStrategy(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLLOUT_STRATEGY_UNSPECIFIED: _ClassVar[RolloutStrategy]
    ROLLOUT_STRATEGY_ROLLING: _ClassVar[RolloutStrategy]
    ROLLOUT_STRATEGY_BLUE_GREEN: _ClassVar[RolloutStrategy]

class RolloutPhase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLLOUT_PHASE_UNSPECIFIED: _ClassVar[RolloutPhase]
    ROLLOUT_PHASE_RUNNING: _ClassVar[RolloutPhase]
    ROLLOUT_PHASE_ROLLING_BACK: _ClassVar[RolloutPhase]
    ROLLOUT_PHASE_DONE: _ClassVar[RolloutPhase]
    ROLLOUT_PHASE_ROLLED_BACK: _ClassVar[RolloutPhase]
    ROLLOUT_PHASE_FAILED: _ClassVar[RolloutPhase]

class RolloutInstanceState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLLOUT_INSTANCE_STATE_UNSPECIFIED: _ClassVar[RolloutInstanceState]
    ROLLOUT_INSTANCE_STATE_WAITING: _ClassVar[RolloutInstanceState]
    ROLLOUT_INSTANCE_STATE_LOADING: _ClassVar[RolloutInstanceState]
    ROLLOUT_INSTANCE_STATE_PASSED: _ClassVar[RolloutInstanceState]
    ROLLOUT_INSTANCE_STATE_FAILED: _ClassVar[RolloutInstanceState]

class RolloutOrder(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLLOUT_ORDER_UNSPECIFIED: _ClassVar[RolloutOrder]
    ROLLOUT_ORDER_PAUSE: _ClassVar[RolloutOrder]
    ROLLOUT_ORDER_RESUME: _ClassVar[RolloutOrder]
    ROLLOUT_ORDER_ABORT: _ClassVar[RolloutOrder]
    ROLLOUT_ORDER_ROLL_BACK: _ClassVar[RolloutOrder]
    ROLLOUT_ORDER_GIVE_UP: _ClassVar[RolloutOrder]
ROLLOUT_STRATEGY_UNSPECIFIED: RolloutStrategy
ROLLOUT_STRATEGY_ROLLING: RolloutStrategy
ROLLOUT_STRATEGY_BLUE_GREEN: RolloutStrategy
ROLLOUT_PHASE_UNSPECIFIED: RolloutPhase
ROLLOUT_PHASE_RUNNING: RolloutPhase
ROLLOUT_PHASE_ROLLING_BACK: RolloutPhase
ROLLOUT_PHASE_DONE: RolloutPhase
ROLLOUT_PHASE_ROLLED_BACK: RolloutPhase
ROLLOUT_PHASE_FAILED: RolloutPhase
ROLLOUT_INSTANCE_STATE_UNSPECIFIED: RolloutInstanceState
ROLLOUT_INSTANCE_STATE_WAITING: RolloutInstanceState
ROLLOUT_INSTANCE_STATE_LOADING: RolloutInstanceState
ROLLOUT_INSTANCE_STATE_PASSED: RolloutInstanceState
ROLLOUT_INSTANCE_STATE_FAILED: RolloutInstanceState
ROLLOUT_ORDER_UNSPECIFIED: RolloutOrder
ROLLOUT_ORDER_PAUSE: RolloutOrder
ROLLOUT_ORDER_RESUME: RolloutOrder
ROLLOUT_ORDER_ABORT: RolloutOrder
ROLLOUT_ORDER_ROLL_BACK: RolloutOrder
ROLLOUT_ORDER_GIVE_UP: RolloutOrder

class ModelVersion(_message.Message):
    __slots__ = ("ref", "uri", "engine", "args_digest", "tokenizer_digest", "adapters", "labels", "size_bytes", "created_by", "created_unix_ms", "revision", "retired_unix_ms")
    class AdaptersEntry(_message.Message):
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
    REF_FIELD_NUMBER: _ClassVar[int]
    URI_FIELD_NUMBER: _ClassVar[int]
    ENGINE_FIELD_NUMBER: _ClassVar[int]
    ARGS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    TOKENIZER_DIGEST_FIELD_NUMBER: _ClassVar[int]
    ADAPTERS_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    CREATED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    RETIRED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ref: _common_pb2.ModelRef
    uri: str
    engine: str
    args_digest: str
    tokenizer_digest: str
    adapters: _containers.ScalarMap[str, str]
    labels: _containers.ScalarMap[str, str]
    size_bytes: int
    created_by: str
    created_unix_ms: int
    revision: int
    retired_unix_ms: int
    def __init__(self, ref: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., uri: _Optional[str] = ..., engine: _Optional[str] = ..., args_digest: _Optional[str] = ..., tokenizer_digest: _Optional[str] = ..., adapters: _Optional[_Mapping[str, str]] = ..., labels: _Optional[_Mapping[str, str]] = ..., size_bytes: _Optional[int] = ..., created_by: _Optional[str] = ..., created_unix_ms: _Optional[int] = ..., revision: _Optional[int] = ..., retired_unix_ms: _Optional[int] = ...) -> None: ...

class ModelAlias(_message.Message):
    __slots__ = ("name", "alias", "version", "revision")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    name: str
    alias: str
    version: str
    revision: int
    def __init__(self, name: _Optional[str] = ..., alias: _Optional[str] = ..., version: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...

class RegisterRequest(_message.Message):
    __slots__ = ("request", "model")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    model: ModelVersion
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., model: _Optional[_Union[ModelVersion, _Mapping]] = ...) -> None: ...

class RegisterResponse(_message.Message):
    __slots__ = ("header", "model")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    model: ModelVersion
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., model: _Optional[_Union[ModelVersion, _Mapping]] = ...) -> None: ...

class GetModelRequest(_message.Message):
    __slots__ = ("name", "version", "alias")
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    name: str
    version: str
    alias: str
    def __init__(self, name: _Optional[str] = ..., version: _Optional[str] = ..., alias: _Optional[str] = ...) -> None: ...

class GetModelResponse(_message.Message):
    __slots__ = ("header", "model", "aliases")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    ALIASES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    model: ModelVersion
    aliases: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., model: _Optional[_Union[ModelVersion, _Mapping]] = ..., aliases: _Optional[_Iterable[str]] = ...) -> None: ...

class ListModelsRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListModelsResponse(_message.Message):
    __slots__ = ("header", "models", "aliases")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    ALIASES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    models: _containers.RepeatedCompositeFieldContainer[ModelVersion]
    aliases: _containers.RepeatedCompositeFieldContainer[ModelAlias]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., models: _Optional[_Iterable[_Union[ModelVersion, _Mapping]]] = ..., aliases: _Optional[_Iterable[_Union[ModelAlias, _Mapping]]] = ...) -> None: ...

class SetAliasRequest(_message.Message):
    __slots__ = ("request", "name", "alias", "version", "if_version")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    IF_VERSION_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    name: str
    alias: str
    version: str
    if_version: str
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., name: _Optional[str] = ..., alias: _Optional[str] = ..., version: _Optional[str] = ..., if_version: _Optional[str] = ...) -> None: ...

class SetAliasResponse(_message.Message):
    __slots__ = ("header", "alias")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    alias: ModelAlias
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., alias: _Optional[_Union[ModelAlias, _Mapping]] = ...) -> None: ...

class DeleteAliasRequest(_message.Message):
    __slots__ = ("request", "name", "alias")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    name: str
    alias: str
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., name: _Optional[str] = ..., alias: _Optional[str] = ...) -> None: ...

class DeleteAliasResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class RetireModelRequest(_message.Message):
    __slots__ = ("request", "name", "version")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    name: str
    version: str
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., name: _Optional[str] = ..., version: _Optional[str] = ...) -> None: ...

class RetireModelResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class RolloutPlan(_message.Message):
    __slots__ = ("strategy", "max_unavailable", "bake_ms", "step_ms", "whole_ms", "allow_session_move", "max_error_permille")
    STRATEGY_FIELD_NUMBER: _ClassVar[int]
    MAX_UNAVAILABLE_FIELD_NUMBER: _ClassVar[int]
    BAKE_MS_FIELD_NUMBER: _ClassVar[int]
    STEP_MS_FIELD_NUMBER: _ClassVar[int]
    WHOLE_MS_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SESSION_MOVE_FIELD_NUMBER: _ClassVar[int]
    MAX_ERROR_PERMILLE_FIELD_NUMBER: _ClassVar[int]
    strategy: RolloutStrategy
    max_unavailable: int
    bake_ms: int
    step_ms: int
    whole_ms: int
    allow_session_move: bool
    max_error_permille: int
    def __init__(self, strategy: _Optional[_Union[RolloutStrategy, str]] = ..., max_unavailable: _Optional[int] = ..., bake_ms: _Optional[int] = ..., step_ms: _Optional[int] = ..., whole_ms: _Optional[int] = ..., allow_session_move: _Optional[bool] = ..., max_error_permille: _Optional[int] = ...) -> None: ...

class RolloutInstance(_message.Message):
    __slots__ = ("node_id", "desired", "state", "reason")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    DESIRED_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    desired: _common_pb2.ModelRef
    state: RolloutInstanceState
    reason: str
    def __init__(self, node_id: _Optional[str] = ..., desired: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., state: _Optional[_Union[RolloutInstanceState, str]] = ..., reason: _Optional[str] = ...) -> None: ...

class Rollout(_message.Message):
    __slots__ = ("group", "number", "target", "previous", "plan", "phase", "paused", "reason", "instances", "phase_index", "step_index", "started_unix_ms", "ended_unix_ms", "revision", "pause_reason")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    INSTANCES_FIELD_NUMBER: _ClassVar[int]
    PHASE_INDEX_FIELD_NUMBER: _ClassVar[int]
    STEP_INDEX_FIELD_NUMBER: _ClassVar[int]
    STARTED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    PAUSE_REASON_FIELD_NUMBER: _ClassVar[int]
    group: str
    number: int
    target: _common_pb2.ModelRef
    previous: _common_pb2.ModelRef
    plan: RolloutPlan
    phase: RolloutPhase
    paused: bool
    reason: str
    instances: _containers.RepeatedCompositeFieldContainer[RolloutInstance]
    phase_index: int
    step_index: int
    started_unix_ms: int
    ended_unix_ms: int
    revision: int
    pause_reason: str
    def __init__(self, group: _Optional[str] = ..., number: _Optional[int] = ..., target: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., previous: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., plan: _Optional[_Union[RolloutPlan, _Mapping]] = ..., phase: _Optional[_Union[RolloutPhase, str]] = ..., paused: _Optional[bool] = ..., reason: _Optional[str] = ..., instances: _Optional[_Iterable[_Union[RolloutInstance, _Mapping]]] = ..., phase_index: _Optional[int] = ..., step_index: _Optional[int] = ..., started_unix_ms: _Optional[int] = ..., ended_unix_ms: _Optional[int] = ..., revision: _Optional[int] = ..., pause_reason: _Optional[str] = ...) -> None: ...

class StartRolloutRequest(_message.Message):
    __slots__ = ("request", "group", "target", "plan")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    target: _common_pb2.ModelRef
    plan: RolloutPlan
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., target: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., plan: _Optional[_Union[RolloutPlan, _Mapping]] = ...) -> None: ...

class StartRolloutResponse(_message.Message):
    __slots__ = ("header", "rollout")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROLLOUT_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    rollout: Rollout
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., rollout: _Optional[_Union[Rollout, _Mapping]] = ...) -> None: ...

class GetRolloutRequest(_message.Message):
    __slots__ = ("group",)
    GROUP_FIELD_NUMBER: _ClassVar[int]
    group: str
    def __init__(self, group: _Optional[str] = ...) -> None: ...

class InstanceModel(_message.Message):
    __slots__ = ("node_id", "desired", "observed", "state", "primary", "step", "reason", "code")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    DESIRED_FIELD_NUMBER: _ClassVar[int]
    OBSERVED_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PRIMARY_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    desired: _common_pb2.ModelRef
    observed: _common_pb2.ModelRef
    state: _instance_pb2.InstanceState
    primary: bool
    step: RolloutInstanceState
    reason: str
    code: str
    def __init__(self, node_id: _Optional[str] = ..., desired: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., observed: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., state: _Optional[_Union[_instance_pb2.InstanceState, str]] = ..., primary: _Optional[bool] = ..., step: _Optional[_Union[RolloutInstanceState, str]] = ..., reason: _Optional[str] = ..., code: _Optional[str] = ...) -> None: ...

class GetRolloutResponse(_message.Message):
    __slots__ = ("header", "rollout", "instances", "bake_left_ms", "waits_for")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROLLOUT_FIELD_NUMBER: _ClassVar[int]
    INSTANCES_FIELD_NUMBER: _ClassVar[int]
    BAKE_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    rollout: Rollout
    instances: _containers.RepeatedCompositeFieldContainer[InstanceModel]
    bake_left_ms: int
    waits_for: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., rollout: _Optional[_Union[Rollout, _Mapping]] = ..., instances: _Optional[_Iterable[_Union[InstanceModel, _Mapping]]] = ..., bake_left_ms: _Optional[int] = ..., waits_for: _Optional[str] = ...) -> None: ...

class SteerRolloutRequest(_message.Message):
    __slots__ = ("request", "group", "order", "reason", "allow_session_move")
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ALLOW_SESSION_MOVE_FIELD_NUMBER: _ClassVar[int]
    request: _common_pb2.RequestId
    group: str
    order: RolloutOrder
    reason: str
    allow_session_move: bool
    def __init__(self, request: _Optional[_Union[_common_pb2.RequestId, _Mapping]] = ..., group: _Optional[str] = ..., order: _Optional[_Union[RolloutOrder, str]] = ..., reason: _Optional[str] = ..., allow_session_move: _Optional[bool] = ...) -> None: ...

class SteerRolloutResponse(_message.Message):
    __slots__ = ("header", "rollout")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROLLOUT_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    rollout: Rollout
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., rollout: _Optional[_Union[Rollout, _Mapping]] = ...) -> None: ...
