# SPDX-License-Identifier: Apache-2.0
from hastate.v1 import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class OutageCause(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OUTAGE_CAUSE_UNSPECIFIED: _ClassVar[OutageCause]
    OUTAGE_CAUSE_NODE_LOST: _ClassVar[OutageCause]
    OUTAGE_CAUSE_SERVER_FAILED: _ClassVar[OutageCause]
    OUTAGE_CAUSE_NO_QUORUM: _ClassVar[OutageCause]
    OUTAGE_CAUSE_FORCED_FAILOVER: _ClassVar[OutageCause]
    OUTAGE_CAUSE_SWITCHOVER: _ClassVar[OutageCause]
    OUTAGE_CAUSE_SHUTDOWN: _ClassVar[OutageCause]
    OUTAGE_CAUSE_DRILL: _ClassVar[OutageCause]
    OUTAGE_CAUSE_RESTORE: _ClassVar[OutageCause]
    OUTAGE_CAUSE_REQUESTS_FAILING: _ClassVar[OutageCause]
    OUTAGE_CAUSE_UNREACHABLE: _ClassVar[OutageCause]
OUTAGE_CAUSE_UNSPECIFIED: OutageCause
OUTAGE_CAUSE_NODE_LOST: OutageCause
OUTAGE_CAUSE_SERVER_FAILED: OutageCause
OUTAGE_CAUSE_NO_QUORUM: OutageCause
OUTAGE_CAUSE_FORCED_FAILOVER: OutageCause
OUTAGE_CAUSE_SWITCHOVER: OutageCause
OUTAGE_CAUSE_SHUTDOWN: OutageCause
OUTAGE_CAUSE_DRILL: OutageCause
OUTAGE_CAUSE_RESTORE: OutageCause
OUTAGE_CAUSE_REQUESTS_FAILING: OutageCause
OUTAGE_CAUSE_UNREACHABLE: OutageCause

class GetAvailabilityRequest(_message.Message):
    __slots__ = ("group", "since_unix_ms", "until_unix_ms", "objective_percent", "level")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    OBJECTIVE_PERCENT_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    group: str
    since_unix_ms: int
    until_unix_ms: int
    objective_percent: float
    level: _common_pb2.ReadLevel
    def __init__(self, group: _Optional[str] = ..., since_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., objective_percent: _Optional[float] = ..., level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ...) -> None: ...

class GetAvailabilityResponse(_message.Message):
    __slots__ = ("header", "group", "since_unix_ms", "until_unix_ms", "totals", "mttf_ms", "mttr_ms", "causes", "days", "outages", "budget", "requests", "pool")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    MTTF_MS_FIELD_NUMBER: _ClassVar[int]
    MTTR_MS_FIELD_NUMBER: _ClassVar[int]
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    DAYS_FIELD_NUMBER: _ClassVar[int]
    OUTAGES_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    POOL_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    group: str
    since_unix_ms: int
    until_unix_ms: int
    totals: AvailabilityTotals
    mttf_ms: int
    mttr_ms: int
    causes: _containers.RepeatedCompositeFieldContainer[CauseTotal]
    days: _containers.RepeatedCompositeFieldContainer[AvailabilityDay]
    outages: _containers.RepeatedCompositeFieldContainer[Outage]
    budget: ErrorBudget
    requests: RequestPeriod
    pool: PoolAvailability
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., group: _Optional[str] = ..., since_unix_ms: _Optional[int] = ..., until_unix_ms: _Optional[int] = ..., totals: _Optional[_Union[AvailabilityTotals, _Mapping]] = ..., mttf_ms: _Optional[int] = ..., mttr_ms: _Optional[int] = ..., causes: _Optional[_Iterable[_Union[CauseTotal, _Mapping]]] = ..., days: _Optional[_Iterable[_Union[AvailabilityDay, _Mapping]]] = ..., outages: _Optional[_Iterable[_Union[Outage, _Mapping]]] = ..., budget: _Optional[_Union[ErrorBudget, _Mapping]] = ..., requests: _Optional[_Union[RequestPeriod, _Mapping]] = ..., pool: _Optional[_Union[PoolAvailability, _Mapping]] = ...) -> None: ...

class PoolAvailability(_message.Message):
    __slots__ = ("totals", "causes", "days", "outages", "budget")
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    CAUSES_FIELD_NUMBER: _ClassVar[int]
    DAYS_FIELD_NUMBER: _ClassVar[int]
    OUTAGES_FIELD_NUMBER: _ClassVar[int]
    BUDGET_FIELD_NUMBER: _ClassVar[int]
    totals: AvailabilityTotals
    causes: _containers.RepeatedCompositeFieldContainer[CauseTotal]
    days: _containers.RepeatedCompositeFieldContainer[AvailabilityDay]
    outages: _containers.RepeatedCompositeFieldContainer[Outage]
    budget: ErrorBudget
    def __init__(self, totals: _Optional[_Union[AvailabilityTotals, _Mapping]] = ..., causes: _Optional[_Iterable[_Union[CauseTotal, _Mapping]]] = ..., days: _Optional[_Iterable[_Union[AvailabilityDay, _Mapping]]] = ..., outages: _Optional[_Iterable[_Union[Outage, _Mapping]]] = ..., budget: _Optional[_Union[ErrorBudget, _Mapping]] = ...) -> None: ...

class AvailabilityTotals(_message.Message):
    __slots__ = ("availability_percent", "up_ms", "planned_down_ms", "unplanned_down_ms", "unknown_ms", "planned_outages", "unplanned_outages")
    AVAILABILITY_PERCENT_FIELD_NUMBER: _ClassVar[int]
    UP_MS_FIELD_NUMBER: _ClassVar[int]
    PLANNED_DOWN_MS_FIELD_NUMBER: _ClassVar[int]
    UNPLANNED_DOWN_MS_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_MS_FIELD_NUMBER: _ClassVar[int]
    PLANNED_OUTAGES_FIELD_NUMBER: _ClassVar[int]
    UNPLANNED_OUTAGES_FIELD_NUMBER: _ClassVar[int]
    availability_percent: float
    up_ms: int
    planned_down_ms: int
    unplanned_down_ms: int
    unknown_ms: int
    planned_outages: int
    unplanned_outages: int
    def __init__(self, availability_percent: _Optional[float] = ..., up_ms: _Optional[int] = ..., planned_down_ms: _Optional[int] = ..., unplanned_down_ms: _Optional[int] = ..., unknown_ms: _Optional[int] = ..., planned_outages: _Optional[int] = ..., unplanned_outages: _Optional[int] = ...) -> None: ...

class AvailabilityDay(_message.Message):
    __slots__ = ("start_unix_ms", "totals")
    START_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    start_unix_ms: int
    totals: AvailabilityTotals
    def __init__(self, start_unix_ms: _Optional[int] = ..., totals: _Optional[_Union[AvailabilityTotals, _Mapping]] = ...) -> None: ...

class CauseTotal(_message.Message):
    __slots__ = ("cause", "planned", "outages", "down_ms")
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    PLANNED_FIELD_NUMBER: _ClassVar[int]
    OUTAGES_FIELD_NUMBER: _ClassVar[int]
    DOWN_MS_FIELD_NUMBER: _ClassVar[int]
    cause: OutageCause
    planned: bool
    outages: int
    down_ms: int
    def __init__(self, cause: _Optional[_Union[OutageCause, str]] = ..., planned: _Optional[bool] = ..., outages: _Optional[int] = ..., down_ms: _Optional[int] = ...) -> None: ...

class Outage(_message.Message):
    __slots__ = ("start_unix_ms", "down_ms", "cause", "planned", "ongoing")
    START_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    DOWN_MS_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    PLANNED_FIELD_NUMBER: _ClassVar[int]
    ONGOING_FIELD_NUMBER: _ClassVar[int]
    start_unix_ms: int
    down_ms: int
    cause: OutageCause
    planned: bool
    ongoing: bool
    def __init__(self, start_unix_ms: _Optional[int] = ..., down_ms: _Optional[int] = ..., cause: _Optional[_Union[OutageCause, str]] = ..., planned: _Optional[bool] = ..., ongoing: _Optional[bool] = ...) -> None: ...

class ErrorBudget(_message.Message):
    __slots__ = ("objective_percent", "allowed_ms", "left_ms")
    OBJECTIVE_PERCENT_FIELD_NUMBER: _ClassVar[int]
    ALLOWED_MS_FIELD_NUMBER: _ClassVar[int]
    LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    objective_percent: float
    allowed_ms: int
    left_ms: int
    def __init__(self, objective_percent: _Optional[float] = ..., allowed_ms: _Optional[int] = ..., left_ms: _Optional[int] = ...) -> None: ...

class RequestCounts(_message.Message):
    __slots__ = ("served", "saved", "failed", "server_errors")
    SERVED_FIELD_NUMBER: _ClassVar[int]
    SAVED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    SERVER_ERRORS_FIELD_NUMBER: _ClassVar[int]
    served: int
    saved: int
    failed: int
    server_errors: int
    def __init__(self, served: _Optional[int] = ..., saved: _Optional[int] = ..., failed: _Optional[int] = ..., server_errors: _Optional[int] = ...) -> None: ...

class RequestPeriod(_message.Message):
    __slots__ = ("start_unix_ms", "end_unix_ms", "counts")
    START_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    END_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    start_unix_ms: int
    end_unix_ms: int
    counts: RequestCounts
    def __init__(self, start_unix_ms: _Optional[int] = ..., end_unix_ms: _Optional[int] = ..., counts: _Optional[_Union[RequestCounts, _Mapping]] = ...) -> None: ...
