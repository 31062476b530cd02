# SPDX-License-Identifier: Apache-2.0
from hastate.v1 import availability_pb2 as _availability_pb2
from hastate.v1 import common_pb2 as _common_pb2
from hastate.v1 import group_pb2 as _group_pb2
from hastate.v1 import model_pb2 as _model_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MemberRole(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MEMBER_ROLE_UNSPECIFIED: _ClassVar[MemberRole]
    MEMBER_ROLE_VOTER: _ClassVar[MemberRole]
    MEMBER_ROLE_REPLICA: _ClassVar[MemberRole]
MEMBER_ROLE_UNSPECIFIED: MemberRole
MEMBER_ROLE_VOTER: MemberRole
MEMBER_ROLE_REPLICA: MemberRole

class UpgradeClusterRequest(_message.Message):
    __slots__ = ("dry_run", "level")
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    dry_run: bool
    level: int
    def __init__(self, dry_run: _Optional[bool] = ..., level: _Optional[int] = ...) -> None: ...

class UpgradeClusterResponse(_message.Message):
    __slots__ = ("header", "previous_level", "level", "dry_run")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_LEVEL_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    previous_level: int
    level: int
    dry_run: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., previous_level: _Optional[int] = ..., level: _Optional[int] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class FeatureLevels(_message.Message):
    __slots__ = ("cluster", "members", "available")
    class MembersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    AVAILABLE_FIELD_NUMBER: _ClassVar[int]
    cluster: int
    members: _containers.ScalarMap[str, int]
    available: int
    def __init__(self, cluster: _Optional[int] = ..., members: _Optional[_Mapping[str, int]] = ..., available: _Optional[int] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("node_id", "address", "role", "promote_when_caught_up", "leader", "reachable", "last_contact_ms", "applied_index", "version", "replaces")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PROMOTE_WHEN_CAUGHT_UP_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    LAST_CONTACT_MS_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    address: str
    role: MemberRole
    promote_when_caught_up: bool
    leader: bool
    reachable: bool
    last_contact_ms: int
    applied_index: int
    version: str
    replaces: str
    def __init__(self, node_id: _Optional[str] = ..., address: _Optional[str] = ..., role: _Optional[_Union[MemberRole, str]] = ..., promote_when_caught_up: _Optional[bool] = ..., leader: _Optional[bool] = ..., reachable: _Optional[bool] = ..., last_contact_ms: _Optional[int] = ..., applied_index: _Optional[int] = ..., version: _Optional[str] = ..., replaces: _Optional[str] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("with_hash", "ask_others", "only_leader", "with_output")
    WITH_HASH_FIELD_NUMBER: _ClassVar[int]
    ASK_OTHERS_FIELD_NUMBER: _ClassVar[int]
    ONLY_LEADER_FIELD_NUMBER: _ClassVar[int]
    WITH_OUTPUT_FIELD_NUMBER: _ClassVar[int]
    with_hash: bool
    ask_others: bool
    only_leader: bool
    with_output: bool
    def __init__(self, with_hash: _Optional[bool] = ..., ask_others: _Optional[bool] = ..., only_leader: _Optional[bool] = ..., with_output: _Optional[bool] = ...) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("header", "raft_state", "leader_id", "leader_address", "last_log_index", "commit_index", "applied_index", "leader_contact_ms", "state_hash", "members", "groups", "instances", "primaries", "version", "uptime_ms", "profile", "problems", "hash_index", "leader_known", "drains", "quorum", "standbys", "feature_levels", "warnings", "replicas", "gates", "failing_primaries", "resume_support", "app_gates", "fleet", "uptimes", "problem_since_unix_ms", "problem_details", "client_certificates", "drained_hosts", "endpoints", "headline", "rollouts", "silent_app_gates")
    class FailingPrimariesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ProblemSinceUnixMsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RAFT_STATE_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LEADER_CONTACT_MS_FIELD_NUMBER: _ClassVar[int]
    STATE_HASH_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    INSTANCES_FIELD_NUMBER: _ClassVar[int]
    PRIMARIES_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    PROFILE_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    HASH_INDEX_FIELD_NUMBER: _ClassVar[int]
    LEADER_KNOWN_FIELD_NUMBER: _ClassVar[int]
    DRAINS_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    STANDBYS_FIELD_NUMBER: _ClassVar[int]
    FEATURE_LEVELS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    GATES_FIELD_NUMBER: _ClassVar[int]
    FAILING_PRIMARIES_FIELD_NUMBER: _ClassVar[int]
    RESUME_SUPPORT_FIELD_NUMBER: _ClassVar[int]
    APP_GATES_FIELD_NUMBER: _ClassVar[int]
    FLEET_FIELD_NUMBER: _ClassVar[int]
    UPTIMES_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_DETAILS_FIELD_NUMBER: _ClassVar[int]
    CLIENT_CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    DRAINED_HOSTS_FIELD_NUMBER: _ClassVar[int]
    ENDPOINTS_FIELD_NUMBER: _ClassVar[int]
    HEADLINE_FIELD_NUMBER: _ClassVar[int]
    ROLLOUTS_FIELD_NUMBER: _ClassVar[int]
    SILENT_APP_GATES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    raft_state: str
    leader_id: str
    leader_address: str
    last_log_index: int
    commit_index: int
    applied_index: int
    leader_contact_ms: int
    state_hash: str
    members: _containers.RepeatedCompositeFieldContainer[Member]
    groups: _containers.RepeatedCompositeFieldContainer[_group_pb2.Group]
    instances: _containers.RepeatedCompositeFieldContainer[_group_pb2.Instance]
    primaries: _containers.RepeatedCompositeFieldContainer[_group_pb2.Primary]
    version: str
    uptime_ms: int
    profile: str
    problems: _containers.RepeatedScalarFieldContainer[str]
    hash_index: int
    leader_known: bool
    drains: _containers.RepeatedCompositeFieldContainer[_group_pb2.Drain]
    quorum: Quorum
    standbys: _containers.RepeatedCompositeFieldContainer[Standbys]
    feature_levels: FeatureLevels
    warnings: _containers.RepeatedScalarFieldContainer[str]
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaLag]
    gates: _containers.RepeatedCompositeFieldContainer[GateStatus]
    failing_primaries: _containers.ScalarMap[str, str]
    resume_support: _containers.RepeatedCompositeFieldContainer[ResumeSupport]
    app_gates: _containers.RepeatedCompositeFieldContainer[AppGateStatus]
    fleet: FleetRevision
    uptimes: _containers.RepeatedCompositeFieldContainer[_group_pb2.ServerUptime]
    problem_since_unix_ms: _containers.ScalarMap[str, int]
    problem_details: _containers.RepeatedCompositeFieldContainer[Problem]
    client_certificates: _containers.RepeatedCompositeFieldContainer[ClientCertificate]
    drained_hosts: _containers.RepeatedCompositeFieldContainer[DrainedHost]
    endpoints: _containers.RepeatedScalarFieldContainer[str]
    headline: Headline
    rollouts: _containers.RepeatedCompositeFieldContainer[_model_pb2.Rollout]
    silent_app_gates: _containers.RepeatedCompositeFieldContainer[AppGateStatus]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., raft_state: _Optional[str] = ..., leader_id: _Optional[str] = ..., leader_address: _Optional[str] = ..., last_log_index: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., leader_contact_ms: _Optional[int] = ..., state_hash: _Optional[str] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., groups: _Optional[_Iterable[_Union[_group_pb2.Group, _Mapping]]] = ..., instances: _Optional[_Iterable[_Union[_group_pb2.Instance, _Mapping]]] = ..., primaries: _Optional[_Iterable[_Union[_group_pb2.Primary, _Mapping]]] = ..., version: _Optional[str] = ..., uptime_ms: _Optional[int] = ..., profile: _Optional[str] = ..., problems: _Optional[_Iterable[str]] = ..., hash_index: _Optional[int] = ..., leader_known: _Optional[bool] = ..., drains: _Optional[_Iterable[_Union[_group_pb2.Drain, _Mapping]]] = ..., quorum: _Optional[_Union[Quorum, _Mapping]] = ..., standbys: _Optional[_Iterable[_Union[Standbys, _Mapping]]] = ..., feature_levels: _Optional[_Union[FeatureLevels, _Mapping]] = ..., warnings: _Optional[_Iterable[str]] = ..., replicas: _Optional[_Iterable[_Union[ReplicaLag, _Mapping]]] = ..., gates: _Optional[_Iterable[_Union[GateStatus, _Mapping]]] = ..., failing_primaries: _Optional[_Mapping[str, str]] = ..., resume_support: _Optional[_Iterable[_Union[ResumeSupport, _Mapping]]] = ..., app_gates: _Optional[_Iterable[_Union[AppGateStatus, _Mapping]]] = ..., fleet: _Optional[_Union[FleetRevision, _Mapping]] = ..., uptimes: _Optional[_Iterable[_Union[_group_pb2.ServerUptime, _Mapping]]] = ..., problem_since_unix_ms: _Optional[_Mapping[str, int]] = ..., problem_details: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ..., client_certificates: _Optional[_Iterable[_Union[ClientCertificate, _Mapping]]] = ..., drained_hosts: _Optional[_Iterable[_Union[DrainedHost, _Mapping]]] = ..., endpoints: _Optional[_Iterable[str]] = ..., headline: _Optional[_Union[Headline, _Mapping]] = ..., rollouts: _Optional[_Iterable[_Union[_model_pb2.Rollout, _Mapping]]] = ..., silent_app_gates: _Optional[_Iterable[_Union[AppGateStatus, _Mapping]]] = ...) -> None: ...

class Headline(_message.Message):
    __slots__ = ("level", "text", "groups")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    level: str
    text: str
    groups: _containers.RepeatedCompositeFieldContainer[GroupHeadline]
    def __init__(self, level: _Optional[str] = ..., text: _Optional[str] = ..., groups: _Optional[_Iterable[_Union[GroupHeadline, _Mapping]]] = ...) -> None: ...

class GroupHeadline(_message.Message):
    __slots__ = ("group", "state", "level", "reason")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    group: str
    state: str
    level: str
    reason: str
    def __init__(self, group: _Optional[str] = ..., state: _Optional[str] = ..., level: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class DrainedHost(_message.Message):
    __slots__ = ("host", "node_ids", "by", "since_unix_ms", "reason")
    HOST_FIELD_NUMBER: _ClassVar[int]
    NODE_IDS_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    host: str
    node_ids: _containers.RepeatedScalarFieldContainer[str]
    by: str
    since_unix_ms: int
    reason: str
    def __init__(self, host: _Optional[str] = ..., node_ids: _Optional[_Iterable[str]] = ..., by: _Optional[str] = ..., since_unix_ms: _Optional[int] = ..., reason: _Optional[str] = ...) -> None: ...

class Problem(_message.Message):
    __slots__ = ("code", "host", "node_id", "group", "key", "item", "evidence", "advice", "since_unix_ms", "reported_by", "text", "related")
    CODE_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    ITEM_FIELD_NUMBER: _ClassVar[int]
    EVIDENCE_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REPORTED_BY_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    RELATED_FIELD_NUMBER: _ClassVar[int]
    code: str
    host: str
    node_id: str
    group: str
    key: str
    item: str
    evidence: str
    advice: str
    since_unix_ms: int
    reported_by: str
    text: str
    related: _containers.RepeatedCompositeFieldContainer[Problem]
    def __init__(self, code: _Optional[str] = ..., host: _Optional[str] = ..., node_id: _Optional[str] = ..., group: _Optional[str] = ..., key: _Optional[str] = ..., item: _Optional[str] = ..., evidence: _Optional[str] = ..., advice: _Optional[str] = ..., since_unix_ms: _Optional[int] = ..., reported_by: _Optional[str] = ..., text: _Optional[str] = ..., related: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ...) -> None: ...

class FleetRevision(_message.Message):
    __slots__ = ("revision", "differing_hosts", "host_digests")
    class HostDigestsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REVISION_FIELD_NUMBER: _ClassVar[int]
    DIFFERING_HOSTS_FIELD_NUMBER: _ClassVar[int]
    HOST_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    revision: int
    differing_hosts: _containers.RepeatedScalarFieldContainer[str]
    host_digests: _containers.ScalarMap[str, str]
    def __init__(self, revision: _Optional[int] = ..., differing_hosts: _Optional[_Iterable[str]] = ..., host_digests: _Optional[_Mapping[str, str]] = ...) -> None: ...

class ResumeSupport(_message.Message):
    __slots__ = ("group", "node_id", "model", "verified", "detail")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    MODEL_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    group: str
    node_id: str
    model: str
    verified: bool
    detail: str
    def __init__(self, group: _Optional[str] = ..., node_id: _Optional[str] = ..., model: _Optional[str] = ..., verified: _Optional[bool] = ..., detail: _Optional[str] = ...) -> None: ...

class ReplicaLag(_message.Message):
    __slots__ = ("node_id", "off_site_zone", "known", "entries", "ms")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    OFF_SITE_ZONE_FIELD_NUMBER: _ClassVar[int]
    KNOWN_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    MS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    off_site_zone: str
    known: bool
    entries: int
    ms: int
    def __init__(self, node_id: _Optional[str] = ..., off_site_zone: _Optional[str] = ..., known: _Optional[bool] = ..., entries: _Optional[int] = ..., ms: _Optional[int] = ...) -> None: ...

class Quorum(_message.Message):
    __slots__ = ("voters", "reachable", "can_lose")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    REACHABLE_FIELD_NUMBER: _ClassVar[int]
    CAN_LOSE_FIELD_NUMBER: _ClassVar[int]
    voters: int
    reachable: int
    can_lose: int
    def __init__(self, voters: _Optional[int] = ..., reachable: _Optional[int] = ..., can_lose: _Optional[int] = ...) -> None: ...

class Standbys(_message.Message):
    __slots__ = ("group", "eligible", "eligible_nodes", "ineligible", "modes", "spares")
    class ModesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ELIGIBLE_FIELD_NUMBER: _ClassVar[int]
    ELIGIBLE_NODES_FIELD_NUMBER: _ClassVar[int]
    INELIGIBLE_FIELD_NUMBER: _ClassVar[int]
    MODES_FIELD_NUMBER: _ClassVar[int]
    SPARES_FIELD_NUMBER: _ClassVar[int]
    group: str
    eligible: int
    eligible_nodes: _containers.RepeatedScalarFieldContainer[str]
    ineligible: _containers.RepeatedCompositeFieldContainer[IneligibleStandby]
    modes: _containers.ScalarMap[str, str]
    spares: _containers.RepeatedCompositeFieldContainer[_group_pb2.Spare]
    def __init__(self, group: _Optional[str] = ..., eligible: _Optional[int] = ..., eligible_nodes: _Optional[_Iterable[str]] = ..., ineligible: _Optional[_Iterable[_Union[IneligibleStandby, _Mapping]]] = ..., modes: _Optional[_Mapping[str, str]] = ..., spares: _Optional[_Iterable[_Union[_group_pb2.Spare, _Mapping]]] = ...) -> None: ...

class IneligibleStandby(_message.Message):
    __slots__ = ("node_id", "reason", "off_site")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OFF_SITE_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    reason: str
    off_site: bool
    def __init__(self, node_id: _Optional[str] = ..., reason: _Optional[str] = ..., off_site: _Optional[bool] = ...) -> None: ...

class ClientCertificate(_message.Message):
    __slots__ = ("id", "name", "role", "groups", "ca_id", "address", "expires_unix_ms", "unused_ms", "expiring", "rejected")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    CA_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    UNUSED_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRING_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    role: str
    groups: _containers.RepeatedScalarFieldContainer[str]
    ca_id: str
    address: str
    expires_unix_ms: int
    unused_ms: int
    expiring: bool
    rejected: bool
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., role: _Optional[str] = ..., groups: _Optional[_Iterable[str]] = ..., ca_id: _Optional[str] = ..., address: _Optional[str] = ..., expires_unix_ms: _Optional[int] = ..., unused_ms: _Optional[int] = ..., expiring: _Optional[bool] = ..., rejected: _Optional[bool] = ...) -> None: ...

class ListMembersRequest(_message.Message):
    __slots__ = ("level",)
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    level: _common_pb2.ReadLevel
    def __init__(self, level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ...) -> None: ...

class ListMembersResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    members: _containers.RepeatedCompositeFieldContainer[Member]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ...) -> None: ...

class AddMemberRequest(_message.Message):
    __slots__ = ("node_id", "address", "replica")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    address: str
    replica: bool
    def __init__(self, node_id: _Optional[str] = ..., address: _Optional[str] = ..., replica: _Optional[bool] = ...) -> None: ...

class AddMemberResponse(_message.Message):
    __slots__ = ("header", "member")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    member: Member
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., member: _Optional[_Union[Member, _Mapping]] = ...) -> None: ...

class RemoveMemberRequest(_message.Message):
    __slots__ = ("node_id", "force")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    force: bool
    def __init__(self, node_id: _Optional[str] = ..., force: _Optional[bool] = ...) -> None: ...

class RemoveMemberResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class PromoteMemberRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    def __init__(self, node_id: _Optional[str] = ...) -> None: ...

class PromoteMemberResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class DemoteMemberRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    def __init__(self, node_id: _Optional[str] = ...) -> None: ...

class DemoteMemberResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ...) -> None: ...

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("to",)
    TO_FIELD_NUMBER: _ClassVar[int]
    to: str
    def __init__(self, to: _Optional[str] = ...) -> None: ...

class TransferLeadershipResponse(_message.Message):
    __slots__ = ("header", "leader_id")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    leader_id: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., leader_id: _Optional[str] = ...) -> None: ...

class SaveSnapshotRequest(_message.Message):
    __slots__ = ("level", "data_connection")
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    DATA_CONNECTION_FIELD_NUMBER: _ClassVar[int]
    level: _common_pb2.ReadLevel
    data_connection: bool
    def __init__(self, level: _Optional[_Union[_common_pb2.ReadLevel, str]] = ..., data_connection: _Optional[bool] = ...) -> None: ...

class SaveSnapshotResponse(_message.Message):
    __slots__ = ("chunk", "ticket", "taken")
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    chunk: bytes
    ticket: bytes
    taken: bool
    def __init__(self, chunk: _Optional[bytes] = ..., ticket: _Optional[bytes] = ..., taken: _Optional[bool] = ...) -> None: ...

class RestoreSnapshotRequest(_message.Message):
    __slots__ = ("chunk",)
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    chunk: bytes
    def __init__(self, chunk: _Optional[bytes] = ...) -> None: ...

class RestoreSnapshotResponse(_message.Message):
    __slots__ = ("header", "records", "ended_rollouts")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    ENDED_ROLLOUTS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ReplyHeader
    records: int
    ended_rollouts: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ReplyHeader, _Mapping]] = ..., records: _Optional[int] = ..., ended_rollouts: _Optional[_Iterable[str]] = ...) -> None: ...

class GateStatus(_message.Message):
    __slots__ = ("node_id", "url", "traffic")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    URL_FIELD_NUMBER: _ClassVar[int]
    TRAFFIC_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    url: str
    traffic: GateTraffic
    def __init__(self, node_id: _Optional[str] = ..., url: _Optional[str] = ..., traffic: _Optional[_Union[GateTraffic, _Mapping]] = ...) -> None: ...

class AppGateStatus(_message.Message):
    __slots__ = ("id", "name", "version", "traffic", "address", "certificate_id", "certificate_expires_unix_ms", "reported_ago_ms", "running", "uptime_ms", "left")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TRAFFIC_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_ID_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRES_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    REPORTED_AGO_MS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    version: str
    traffic: GateTraffic
    address: str
    certificate_id: str
    certificate_expires_unix_ms: int
    reported_ago_ms: int
    running: int
    uptime_ms: int
    left: bool
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., version: _Optional[str] = ..., traffic: _Optional[_Union[GateTraffic, _Mapping]] = ..., address: _Optional[str] = ..., certificate_id: _Optional[str] = ..., certificate_expires_unix_ms: _Optional[int] = ..., reported_ago_ms: _Optional[int] = ..., running: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., left: _Optional[bool] = ...) -> None: ...

class GateTraffic(_message.Message):
    __slots__ = ("requests", "first_token_ms", "groups", "by_group", "refused", "abandoned", "outcomes")
    class ByGroupEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: GroupTraffic
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[GroupTraffic, _Mapping]] = ...) -> None: ...
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    FIRST_TOKEN_MS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    BY_GROUP_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_FIELD_NUMBER: _ClassVar[int]
    OUTCOMES_FIELD_NUMBER: _ClassVar[int]
    requests: _availability_pb2.RequestCounts
    first_token_ms: int
    groups: _containers.RepeatedCompositeFieldContainer[GroupLoad]
    by_group: _containers.MessageMap[str, GroupTraffic]
    refused: int
    abandoned: int
    outcomes: _containers.RepeatedCompositeFieldContainer[OutcomeCount]
    def __init__(self, requests: _Optional[_Union[_availability_pb2.RequestCounts, _Mapping]] = ..., first_token_ms: _Optional[int] = ..., groups: _Optional[_Iterable[_Union[GroupLoad, _Mapping]]] = ..., by_group: _Optional[_Mapping[str, GroupTraffic]] = ..., refused: _Optional[int] = ..., abandoned: _Optional[int] = ..., outcomes: _Optional[_Iterable[_Union[OutcomeCount, _Mapping]]] = ...) -> None: ...

class OutcomeCount(_message.Message):
    __slots__ = ("group", "key", "outcome", "reason", "count", "latest_ago_seconds")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    LATEST_AGO_SECONDS_FIELD_NUMBER: _ClassVar[int]
    group: str
    key: str
    outcome: str
    reason: str
    count: int
    latest_ago_seconds: int
    def __init__(self, group: _Optional[str] = ..., key: _Optional[str] = ..., outcome: _Optional[str] = ..., reason: _Optional[str] = ..., count: _Optional[int] = ..., latest_ago_seconds: _Optional[int] = ...) -> None: ...

class GroupTraffic(_message.Message):
    __slots__ = ("requests", "first_token_ms", "refused", "abandoned")
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    FIRST_TOKEN_MS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_FIELD_NUMBER: _ClassVar[int]
    requests: _availability_pb2.RequestCounts
    first_token_ms: int
    refused: int
    abandoned: int
    def __init__(self, requests: _Optional[_Union[_availability_pb2.RequestCounts, _Mapping]] = ..., first_token_ms: _Optional[int] = ..., refused: _Optional[int] = ..., abandoned: _Optional[int] = ...) -> None: ...

class GroupLoad(_message.Message):
    __slots__ = ("group", "balanced", "queued", "server", "held")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    BALANCED_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    SERVER_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    group: str
    balanced: bool
    queued: int
    server: ServerLoad
    held: int
    def __init__(self, group: _Optional[str] = ..., balanced: _Optional[bool] = ..., queued: _Optional[int] = ..., server: _Optional[_Union[ServerLoad, _Mapping]] = ..., held: _Optional[int] = ...) -> None: ...

class ServerLoad(_message.Message):
    __slots__ = ("running", "waiting", "requests", "in_pool", "failing")
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    IN_POOL_FIELD_NUMBER: _ClassVar[int]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    running: int
    waiting: int
    requests: int
    in_pool: bool
    failing: bool
    def __init__(self, running: _Optional[int] = ..., waiting: _Optional[int] = ..., requests: _Optional[int] = ..., in_pool: _Optional[bool] = ..., failing: _Optional[bool] = ...) -> None: ...
