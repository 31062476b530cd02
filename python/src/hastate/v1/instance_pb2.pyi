# SPDX-License-Identifier: Apache-2.0
from hastate.v1 import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Capability(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CAPABILITY_UNSPECIFIED: _ClassVar[Capability]
    CAPABILITY_LOAD: _ClassVar[Capability]
    CAPABILITY_DRAIN: _ClassVar[Capability]
    CAPABILITY_STATUS: _ClassVar[Capability]
    CAPABILITY_LEASE: _ClassVar[Capability]

class InstanceState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    INSTANCE_STATE_UNSPECIFIED: _ClassVar[InstanceState]
    INSTANCE_STATE_DOWN: _ClassVar[InstanceState]
    INSTANCE_STATE_LOADING: _ClassVar[InstanceState]
    INSTANCE_STATE_LIVE: _ClassVar[InstanceState]
    INSTANCE_STATE_WARM: _ClassVar[InstanceState]
    INSTANCE_STATE_READY: _ClassVar[InstanceState]
    INSTANCE_STATE_DRAINING: _ClassVar[InstanceState]
    INSTANCE_STATE_FAILED: _ClassVar[InstanceState]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_STANDBY: _ClassVar[Role]
    ROLE_PRIMARY: _ClassVar[Role]

class DemoteMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DEMOTE_MODE_UNSPECIFIED: _ClassVar[DemoteMode]
    DEMOTE_MODE_DRAIN: _ClassVar[DemoteMode]
    DEMOTE_MODE_ABORT: _ClassVar[DemoteMode]
CAPABILITY_UNSPECIFIED: Capability
CAPABILITY_LOAD: Capability
CAPABILITY_DRAIN: Capability
CAPABILITY_STATUS: Capability
CAPABILITY_LEASE: Capability
INSTANCE_STATE_UNSPECIFIED: InstanceState
INSTANCE_STATE_DOWN: InstanceState
INSTANCE_STATE_LOADING: InstanceState
INSTANCE_STATE_LIVE: InstanceState
INSTANCE_STATE_WARM: InstanceState
INSTANCE_STATE_READY: InstanceState
INSTANCE_STATE_DRAINING: InstanceState
INSTANCE_STATE_FAILED: InstanceState
ROLE_UNSPECIFIED: Role
ROLE_STANDBY: Role
ROLE_PRIMARY: Role
DEMOTE_MODE_UNSPECIFIED: DemoteMode
DEMOTE_MODE_DRAIN: DemoteMode
DEMOTE_MODE_ABORT: DemoteMode

class GetInfoRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetInfoResponse(_message.Message):
    __slots__ = ("engine", "engine_version", "capabilities", "clock_us", "turns")
    ENGINE_FIELD_NUMBER: _ClassVar[int]
    ENGINE_VERSION_FIELD_NUMBER: _ClassVar[int]
    CAPABILITIES_FIELD_NUMBER: _ClassVar[int]
    CLOCK_US_FIELD_NUMBER: _ClassVar[int]
    TURNS_FIELD_NUMBER: _ClassVar[int]
    engine: str
    engine_version: str
    capabilities: _containers.RepeatedScalarFieldContainer[Capability]
    clock_us: int
    turns: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, engine: _Optional[str] = ..., engine_version: _Optional[str] = ..., capabilities: _Optional[_Iterable[_Union[Capability, str]]] = ..., clock_us: _Optional[int] = ..., turns: _Optional[_Iterable[str]] = ...) -> None: ...

class WatchStatusRequest(_message.Message):
    __slots__ = ("interval_ms",)
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    interval_ms: int
    def __init__(self, interval_ms: _Optional[int] = ...) -> None: ...

class WatchStatusResponse(_message.Message):
    __slots__ = ("state", "role", "epoch", "models", "in_flight", "queued", "steps_total", "reason", "clock_us")
    STATE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    MODELS_FIELD_NUMBER: _ClassVar[int]
    IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    STEPS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CLOCK_US_FIELD_NUMBER: _ClassVar[int]
    state: InstanceState
    role: Role
    epoch: int
    models: _containers.RepeatedCompositeFieldContainer[_common_pb2.ModelRef]
    in_flight: int
    queued: int
    steps_total: int
    reason: str
    clock_us: int
    def __init__(self, state: _Optional[_Union[InstanceState, str]] = ..., role: _Optional[_Union[Role, str]] = ..., epoch: _Optional[int] = ..., models: _Optional[_Iterable[_Union[_common_pb2.ModelRef, _Mapping]]] = ..., in_flight: _Optional[int] = ..., queued: _Optional[int] = ..., steps_total: _Optional[int] = ..., reason: _Optional[str] = ..., clock_us: _Optional[int] = ...) -> None: ...

class LoadRequest(_message.Message):
    __slots__ = ("model",)
    MODEL_FIELD_NUMBER: _ClassVar[int]
    model: _common_pb2.ModelRef
    def __init__(self, model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ...) -> None: ...

class LoadResponse(_message.Message):
    __slots__ = ("state",)
    STATE_FIELD_NUMBER: _ClassVar[int]
    state: InstanceState
    def __init__(self, state: _Optional[_Union[InstanceState, str]] = ...) -> None: ...

class PromoteRequest(_message.Message):
    __slots__ = ("group", "epoch", "lease_ms", "model", "clock_us", "draining")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    CLOCK_US_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    group: str
    epoch: int
    lease_ms: int
    model: _common_pb2.ModelRef
    clock_us: int
    draining: bool
    def __init__(self, group: _Optional[str] = ..., epoch: _Optional[int] = ..., lease_ms: _Optional[int] = ..., model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., clock_us: _Optional[int] = ..., draining: _Optional[bool] = ...) -> None: ...

class PromoteResponse(_message.Message):
    __slots__ = ("state", "model", "clock_us")
    STATE_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    CLOCK_US_FIELD_NUMBER: _ClassVar[int]
    state: InstanceState
    model: _common_pb2.ModelRef
    clock_us: int
    def __init__(self, state: _Optional[_Union[InstanceState, str]] = ..., model: _Optional[_Union[_common_pb2.ModelRef, _Mapping]] = ..., clock_us: _Optional[int] = ...) -> None: ...

class DemoteRequest(_message.Message):
    __slots__ = ("group", "epoch", "mode", "deadline_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    epoch: int
    mode: DemoteMode
    deadline_ms: int
    def __init__(self, group: _Optional[str] = ..., epoch: _Optional[int] = ..., mode: _Optional[_Union[DemoteMode, str]] = ..., deadline_ms: _Optional[int] = ...) -> None: ...

class DemoteResponse(_message.Message):
    __slots__ = ("state",)
    STATE_FIELD_NUMBER: _ClassVar[int]
    state: InstanceState
    def __init__(self, state: _Optional[_Union[InstanceState, str]] = ...) -> None: ...

class DrainRequest(_message.Message):
    __slots__ = ("deadline_ms",)
    DEADLINE_MS_FIELD_NUMBER: _ClassVar[int]
    deadline_ms: int
    def __init__(self, deadline_ms: _Optional[int] = ...) -> None: ...

class DrainResponse(_message.Message):
    __slots__ = ("in_flight", "done")
    IN_FLIGHT_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    in_flight: int
    done: bool
    def __init__(self, in_flight: _Optional[int] = ..., done: _Optional[bool] = ...) -> None: ...
