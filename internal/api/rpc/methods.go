// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalphapb "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Audience says who a method is for, and so which checks its calls pass.
type Audience uint8

const (
	// Public methods are the API for clients.
	Public Audience = iota + 1
	// Standard methods are gRPC's health and reflection services.
	Standard
	// Query methods let another node ask a question or run a recovery. A suspended node answers
	// them.
	Query
	// Peer methods let another node act on this one as a member. A suspended node refuses them.
	Peer
	// Raft methods are refused like Peer methods, and also until the node is admitted to a cluster.
	Raft
)

const (
	// DefaultDeadline is the deadline of most calls that have none.
	DefaultDeadline = 10 * time.Second
	// MoveDeadline is the default deadline of calls that move a primary or change the membership.
	MoveDeadline = time.Minute
	// archiveDeadline is the default deadline of a snapshot transfer.
	archiveDeadline = time.Hour
	// maxStall is how long a client may block a stream that holds resources on the node.
	maxStall = 30 * time.Second
)

// Method is the policy for one RPC method.
type Method struct {
	// Name is the full gRPC name, /package.Service/Method.
	Name     string
	Audience Audience
	// Deadline applies to a call that has none. Zero means no deadline.
	Deadline time.Duration
	// MaxBytes bounds one request. Zero leaves it to the server's limit, which is set for Raft.
	MaxBytes int
	// Stall is how long the client may leave a response unread. Zero means no limit.
	Stall time.Duration
	// Transfer marks a bulk transfer: Stall also bounds the wait for the next request.
	Transfer bool
	// Mutates reports whether a call can change the cluster.
	Mutates bool
	// Roles are the least roles that may call a Public or Standard method. The other audiences
	// need a node's certificate.
	Roles []auth.Role
	// Audited reports whether Config.Audit is told of calls that were allowed, with their request.
	Audited bool
	// Leaderless marks a change that must work without a quorum. It is authorized by this node's
	// own policy.
	Leaderless bool
}

// everyone admits every role but that of an application gate.
var everyone = []auth.Role{auth.Reader, auth.App}

// methods has one row for each method of the server. A method without a row is refused.
var methods = []Method{
	read(pb.ClusterService_Status_FullMethodName, auth.Reader, auth.App),
	read(pb.ClusterService_ListMembers_FullMethodName, auth.Reader),
	write(pb.ClusterService_AddMember_FullMethodName, auth.Admin).within(MoveDeadline),
	write(pb.ClusterService_RemoveMember_FullMethodName, auth.Admin).within(MoveDeadline),
	write(pb.ClusterService_PromoteMember_FullMethodName, auth.Admin),
	write(pb.ClusterService_DemoteMember_FullMethodName, auth.Admin),
	write(pb.RepairService_RepairMember_FullMethodName, auth.Admin).within(MoveDeadline),
	write(pb.ClusterService_TransferLeadership_FullMethodName, auth.Admin),
	read(pb.ClusterService_SaveSnapshot_FullMethodName, auth.Admin).transfer(),
	write(pb.ClusterService_RestoreSnapshot_FullMethodName, auth.Admin).transfer(),
	write(pb.FeatureService_UpgradeCluster_FullMethodName, auth.Admin).within(MoveDeadline),

	write(pb.BackupService_TakeBackup_FullMethodName, auth.Admin).mustBeRead(),
	read(pb.BackupService_ListBackups_FullMethodName, auth.Operator).within(time.Minute),
	write(pb.BackupDeletionService_DeleteBackup_FullMethodName, auth.Admin).within(time.Minute),
	read(pb.BackupService_ReadBackup_FullMethodName, auth.Admin).transfer(),

	read(pb.RecoveryService_PlanRecovery_FullMethodName, auth.Admin).within(MoveDeadline),
	write(pb.RecoveryService_Recover_FullMethodName, auth.Admin).within(archiveDeadline).leaderless(),

	read(pb.AuditService_ListAudit_FullMethodName, auth.Admin),
	read(pb.AuthService_WhoAmI_FullMethodName, auth.Reader, auth.App, auth.Gate),
	read(pb.AuthService_ListRevoked_FullMethodName, auth.Admin),
	write(pb.AuthService_Enforce_FullMethodName, auth.Admin),
	write(pb.AuthService_Revoke_FullMethodName, auth.Admin),
	write(pb.AuthService_Unrevoke_FullMethodName, auth.Admin),

	read(pb.GroupService_GetPrimary_FullMethodName, auth.Reader, auth.App),
	read(pb.GroupService_GetGroup_FullMethodName, auth.Reader, auth.App),
	read(pb.GroupService_ListGroups_FullMethodName, auth.Reader, auth.App),
	read(pb.GroupService_Watch_FullMethodName, auth.Reader, auth.App).within(0),
	read(pb.GroupService_WatchPrimary_FullMethodName, auth.Reader, auth.App).within(0), // the caller must set one
	read(pb.GroupService_History_FullMethodName, auth.Reader),
	read(pb.AvailabilityService_GetAvailability_FullMethodName, auth.Reader),
	write(pb.GroupService_Configure_FullMethodName, auth.Operator),
	write(pb.GroupService_DeleteGroup_FullMethodName, auth.Operator).within(MoveDeadline),
	// A switchover may be scheduled, so its handler sets the deadline.
	write(pb.GroupService_Switchover_FullMethodName, auth.Operator).within(0),
	write(pb.GroupService_CancelSwitchover_FullMethodName, auth.Operator),
	write(pb.GroupService_Failover_FullMethodName, auth.Operator).within(MoveDeadline),
	write(pb.GroupService_Pause_FullMethodName, auth.Operator),
	write(pb.GroupService_Resume_FullMethodName, auth.Operator),

	read(pb.ModelService_GetModel_FullMethodName, auth.Reader),
	read(pb.ModelService_ListModels_FullMethodName, auth.Reader),
	read(pb.ModelService_GetRollout_FullMethodName, auth.Reader),
	write(pb.ModelService_Register_FullMethodName, auth.Operator),
	write(pb.ModelService_SetAlias_FullMethodName, auth.Operator),
	write(pb.ModelService_DeleteAlias_FullMethodName, auth.Operator),
	write(pb.ModelService_RetireModel_FullMethodName, auth.Operator),
	write(pb.ModelService_StartRollout_FullMethodName, auth.Operator),
	write(pb.ModelService_SteerRollout_FullMethodName, auth.Operator),

	read(pb.DiagnosticsService_GetTrend_FullMethodName, auth.Reader),
	read(pb.DiagnosticsService_GetDiagnostics_FullMethodName, auth.Operator),

	write(pb.DrillService_StartDrill_FullMethodName, auth.Admin),
	read(pb.DrillService_GetDrill_FullMethodName, auth.Reader),

	write(pb.ErasureService_PurgeSessions_FullMethodName, auth.Operator).within(10 * time.Minute),
	read(pb.ErasureService_GetErasure_FullMethodName, auth.Operator),

	read(peerpb.AppGateService_GetRoutes_FullMethodName, auth.Gate),
	read(peerpb.AppGateService_ReportAppGate_FullMethodName, auth.Gate), // its counts reach the log as this node's own

	read(pb.SessionService_Get_FullMethodName, auth.App),
	read(pb.SessionService_List_FullMethodName, auth.App),
	read(pb.SessionService_Find_FullMethodName, auth.App),
	read(pb.SessionService_Count_FullMethodName, auth.App).within(time.Minute),
	read(pb.SessionService_WatchSessions_FullMethodName, auth.App).mustBeRead(),
	read(pb.SessionService_SharedWatch_FullMethodName, auth.App).mustBeRead(),
	sessionWrite(pb.SessionService_OpenClient_FullMethodName),
	sessionWrite(pb.SessionService_CloseClient_FullMethodName),
	sessionWrite(pb.SessionService_Put_FullMethodName),
	sessionWrite(pb.SessionService_Append_FullMethodName),
	sessionWrite(pb.SessionService_Delete_FullMethodName),
	sessionWrite(pb.SessionService_DeletePrefix_FullMethodName).within(10 * time.Minute),
	sessionWrite(pb.SessionService_Touch_FullMethodName),
	sessionWrite(pb.SessionService_Batch_FullMethodName),
	sessionWrite(pb.SessionService_Pipeline_FullMethodName).mustBeRead(),

	{Name: peerpb.PeerService_Hello_FullMethodName, Audience: Query, Deadline: DefaultDeadline},
	{Name: peerpb.PeerService_Drains_FullMethodName, Audience: Query, Deadline: DefaultDeadline},
	{Name: peerpb.PeerService_ReadIndex_FullMethodName, Audience: Peer, Deadline: DefaultDeadline},
	{Name: peerpb.PeerService_Canvass_FullMethodName, Audience: Peer, Deadline: DefaultDeadline},
	{Name: peerpb.PeerService_Join_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{Name: peerpb.PeerService_Nominate_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{Name: peerpb.PeerService_Granted_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{Name: peerpb.PeerService_Fence_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{
		Name:     peerpb.GateHealthService_ReportHealth_FullMethodName,
		Audience: Peer,
		Deadline: DefaultDeadline,
		Mutates:  true,
	},
	{Name: peerpb.SpaceService_MeasureSpace_FullMethodName, Audience: Peer, Deadline: DefaultDeadline},
	{Name: peerpb.RankService_OrderRank_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{Name: peerpb.PeerService_CancelDrain_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{Name: peerpb.PeerService_Forward_FullMethodName, Audience: Peer, Mutates: true},

	{Name: peerpb.DivergenceService_RequestComparison_FullMethodName, Audience: Peer, Deadline: DefaultDeadline},
	{Name: peerpb.DivergenceService_Compare_FullMethodName, Audience: Peer, Deadline: archiveDeadline, Mutates: true},
	{
		Name:     peerpb.DivergenceService_ResetState_FullMethodName,
		Audience: Peer,
		Deadline: DefaultDeadline,
		Mutates:  true,
	},

	{Name: pb.LeaseService_Promise_FullMethodName, Audience: Peer, Deadline: DefaultDeadline, Mutates: true},
	{Name: pb.LeaseService_DescribeNode_FullMethodName, Audience: Peer, Deadline: DefaultDeadline},

	{Name: pb.BackupPeerService_ListStores_FullMethodName, Audience: Query, Deadline: time.Minute},
	{
		Name:     pb.BackupPeerService_FetchBackup_FullMethodName,
		Audience: Query,
		Deadline: archiveDeadline,
		Stall:    maxStall,
	},

	{Name: pb.SurvivorService_Inspect_FullMethodName, Audience: Query, Deadline: DefaultDeadline},
	{Name: pb.SurvivorService_Prepare_FullMethodName, Audience: Query, Deadline: DefaultDeadline, Mutates: true},
	{Name: pb.SurvivorService_Lead_FullMethodName, Audience: Query, Deadline: archiveDeadline, Mutates: true},

	{Name: peerpb.RaftService_RequestPreVote_FullMethodName, Audience: Raft},
	{Name: peerpb.RaftService_RequestVote_FullMethodName, Audience: Raft, Mutates: true},
	{Name: peerpb.RaftService_Heartbeat_FullMethodName, Audience: Raft, Mutates: true},
	{Name: peerpb.RaftService_AppendEntries_FullMethodName, Audience: Raft, Mutates: true},
	{Name: peerpb.RaftService_AppendPipeline_FullMethodName, Audience: Raft, Mutates: true},
	{Name: peerpb.RaftService_TimeoutNow_FullMethodName, Audience: Raft, Mutates: true},
	{Name: peerpb.RaftService_InstallSnapshot_FullMethodName, Audience: Raft, Mutates: true},

	{Name: healthpb.Health_Check_FullMethodName, Audience: Standard, Roles: everyone},
	// It names all groups,.
	{Name: healthpb.Health_List_FullMethodName, Audience: Standard, Roles: []auth.Role{auth.Reader}},
	{Name: healthpb.Health_Watch_FullMethodName, Audience: Standard, Roles: everyone},
	{Name: reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName, Audience: Standard, Roles: everyone},
	{Name: reflectionalphapb.ServerReflection_ServerReflectionInfo_FullMethodName, Audience: Standard, Roles: everyone},
}

// read returns the row of a public method that changes nothing.
func read(name string, role auth.Role, others ...auth.Role) Method {
	return Method{
		Name:     name,
		Audience: Public,
		Deadline: DefaultDeadline,
		MaxBytes: hastate.MaxMessageBytes,
		Roles:    append([]auth.Role{role}, others...),
	}
}

// write returns the row of an administrative change.
func write(name string, role auth.Role) Method {
	m := read(name, role)
	m.Mutates = true
	m.Audited = true
	return m
}

// sessionWrite returns the row of an application's write, which is not audited.
func sessionWrite(name string) Method {
	m := read(name, auth.App)
	m.Mutates = true
	return m
}

func (m Method) leaderless() Method {
	m.Leaderless = true
	return m
}

func (m Method) within(deadline time.Duration) Method {
	m.Deadline = deadline
	return m
}

// mustBeRead marks an endless stream whose unread responses the node would have to keep.
func (m Method) mustBeRead() Method {
	m.Deadline = 0
	m.Stall = maxStall
	return m
}

// transfer marks a snapshot stream. A stalled download keeps old pages of the state file in use,
// and a stalled restore blocks other restores.
func (m Method) transfer() Method {
	m.Deadline = archiveDeadline
	m.Stall = maxStall
	m.Transfer = true
	m.Audited = true
	return m
}

// Methods returns a copy of the table.
func Methods() []Method { return append([]Method(nil), methods...) }

// wrapped reports whether the chain recovers from panics, converts errors and sets reply headers.
// The Raft transport and gRPC's own services handle their calls themselves.
func (m *Method) wrapped() bool { return m.Audience != Raft && m.Audience != Standard }

// betweenNodes reports whether only nodes may call the method.
func (m *Method) betweenNodes() bool { return m.Audience == Query || m.betweenMembers() }

// betweenMembers reports whether a call acts on this node as a member of its cluster.
func (m *Method) betweenMembers() bool { return m.Audience == Peer || m.Audience == Raft }
