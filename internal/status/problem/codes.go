// SPDX-License-Identifier: Apache-2.0

package problem

import (
	"slices"

	"github.com/hastate/hastate/internal/status/condition"
)

// Code is a stable name for a kind of problem. Scripts and alerts depend on it, so it never changes.
// docs/troubleshooting.md explains each.
type Code string

// The hosts, their disks and the network.
const (
	HostUnreachable      Code = "host-unreachable"
	DiskFull             Code = "disk-full"
	DiskFailed           Code = "disk-failed"
	DiskStalled          Code = "disk-stalled"
	DiskSlow             Code = "disk-slow"
	DiskLowSpace         Code = "disk-low-space"
	StoreFull            Code = "store-full"
	DataDirectoryMissing Code = "data-directory-missing"
	CertificateRevoked   Code = "certificate-revoked"
	CertificateInvalid   Code = "certificate-invalid"
	CertificateExpired   Code = "certificate-expired"
	LinkCut              Code = "link-cut"
	HandshakeFails       Code = "handshake-fails"
)

// The nodes and their cluster.
const (
	MixedClusters      Code = "mixed-clusters"
	ForeignNode        Code = "foreign-node"
	FormerMember       Code = "former-member"
	NodeSuspended      Code = "node-suspended"
	StateDiverged      Code = "state-diverged"
	StateDisputed      Code = "state-disputed"
	NodeNotJoined      Code = "node-not-joined"
	RecoveryUnfinished Code = "recovery-unfinished"
	NodeUnreachable    Code = "node-unreachable"
	NodeTimeout        Code = "node-timeout"
	NoLeader           Code = "no-leader"
	NodeBehind         Code = "node-behind"
	ReplicaBehind      Code = "replica-behind"
	NodeCannotLead     Code = "node-cannot-lead"
	RestartWouldFail   Code = "restart-would-fail"
	TaskFailing        Code = "task-failing"
	ProfileDiffers     Code = "profile-differs"
	TooFewVoters       Code = "too-few-voters"
)

// The gates.
const (
	GateMissing     Code = "gate-missing"
	GateUnreachable Code = "gate-unreachable"
	GateSilent      Code = "gate-silent"
	KeysFile        Code = "keys-file"
)

// The model servers.
const (
	ServerDoesNotExit     Code = "server-does-not-exit"
	ServerCheckFails      Code = "server-check-fails"
	ServerOutOfMemory     Code = "server-out-of-memory"
	ServerCrashLoop       Code = "server-crash-loop"
	ServerWrongAnswers    Code = "server-wrong-answers"
	ServerStalled         Code = "server-stalled"
	ServerUnresponsive    Code = "server-unresponsive"
	ServerErrors          Code = "server-errors"
	ServerSlow            Code = "server-slow"
	ServerNotReady        Code = "server-not-ready"
	ServerUnreachable     Code = "server-unreachable"
	ServerWrongModel      Code = "server-wrong-model"
	ServerWeightsDiffer   Code = "server-weights-differ"
	ServerCapacityUnknown Code = "server-capacity-unknown"
	PromotionFailed       Code = "promotion-failed"
	PrimaryFailing        Code = "primary-failing"
	StandbyIneligible     Code = "standby-ineligible"
)

// The models.
const (
	GroupEmpty       Code = "group-empty"
	GroupHeld        Code = "group-held"
	GroupPaused      Code = "group-paused"
	LeaseFailsafe    Code = "lease-failsafe"
	LeaseLate        Code = "lease-late"
	NoPrimary        Code = "no-primary"
	NoStandby        Code = "no-standby"
	CapacityShort    Code = "capacity-short"
	RequestsUnserved Code = "requests-unserved"
	RolloutFailed    Code = "rollout-failed"
	RolloutPaused    Code = "rollout-paused"
)

// Backups, the fleet file, and the rest.
const (
	BackupsNotConfigured Code = "backups-not-configured"
	BackupsFailing       Code = "backups-failing"
	BackupSlow           Code = "backup-slow"
	BackupsNotPruned     Code = "backups-not-pruned"
	BackupsNotRestored   Code = "backups-not-restored"
	FleetVersionDiffers  Code = "fleet-version-differs"
	FleetHostRemoved     Code = "fleet-host-removed"
	FleetConfigDiffers   Code = "fleet-config-differs"
	Other                Code = "other"
)

// scope says which reports are the same problem, and where its cause may be. By default, they have
// the same subject.
type scope int

const (
	// perHost is shared by the nodes of a host.
	perHost scope = 1 << iota
	// perCluster is one problem, whichever nodes have it.
	perCluster
	// perItem is one problem for each Subject.Item, whichever nodes see it.
	perItem
	// perLine is never merged.
	perLine
	// betweenNodes may also have its cause at the node that reports it.
	betweenNodes
	// fromAnywhere may have its cause at any node.
	fromAnywhere
	// fromStandbys has no cause at its group's primary.
	fromStandbys
)

// kind is what status knows about a code.
type kind struct {
	code  Code
	scope scope
	// follows are the problems of which this one can be a consequence.
	follows []Code
}

// Causes that many problems share.
var (
	diskTrouble   = []Code{DiskFull, DiskFailed, DiskStalled, DiskSlow}
	nodeTrouble   = and(diskTrouble, HostUnreachable, NodeUnreachable, LinkCut, NodeSuspended, StateDiverged)
	serverLost    = []Code{HostUnreachable, NodeUnreachable, ServerDoesNotExit, ServerOutOfMemory, ServerCrashLoop}
	serverTrouble = and(serverLost,
		ServerWrongAnswers, ServerStalled, ServerUnresponsive, ServerErrors, ServerSlow, ServerNotReady)
)

func and(codes []Code, more ...Code) []Code { return slices.Concat(codes, more) }

// catalog has each code, after all those that it can follow from.
var catalog = []kind{
	{code: HostUnreachable, scope: perHost},
	{code: DiskFull, scope: perHost},
	{code: DiskFailed, scope: perHost, follows: []Code{DiskFull}},
	{code: DiskStalled, scope: perHost, follows: []Code{DiskFull, DiskFailed}},
	{code: DiskSlow, scope: perHost, follows: []Code{DiskFull, DiskFailed, DiskStalled}},
	{code: StoreFull, scope: perHost},
	{code: DiskLowSpace, scope: perHost, follows: []Code{DiskFull, StoreFull}},
	{code: DataDirectoryMissing},
	{code: CertificateRevoked},
	{code: CertificateInvalid, scope: perHost},
	{code: CertificateExpired, scope: perItem},
	{code: LinkCut},
	{code: HandshakeFails, scope: betweenNodes, follows: []Code{CertificateRevoked, CertificateInvalid}},

	{code: MixedClusters},
	{code: ForeignNode, scope: perItem},
	{code: FormerMember, scope: perItem},
	{code: NodeSuspended},
	{code: StateDiverged},
	{code: StateDisputed, scope: perItem},
	{code: NodeNotJoined},
	{code: RecoveryUnfinished, scope: perCluster},
	{code: NodeUnreachable, follows: and(diskTrouble, CertificateRevoked, NodeSuspended, StateDiverged, NodeNotJoined)},
	{code: NodeTimeout, follows: diskTrouble},
	{code: NoLeader, scope: perCluster},
	{code: NodeBehind, follows: nodeTrouble},
	{code: ReplicaBehind, follows: nodeTrouble},
	{code: NodeCannotLead, follows: diskTrouble},
	{code: RestartWouldFail, scope: perHost, follows: []Code{DiskFull}},
	{code: TaskFailing, follows: diskTrouble},
	{code: ProfileDiffers},
	{code: TooFewVoters, scope: perCluster},

	{code: GateMissing},
	{code: GateUnreachable, scope: perHost | betweenNodes, follows: []Code{HostUnreachable, LinkCut, NodeUnreachable}},
	{code: GateSilent},
	{code: KeysFile, scope: perCluster},

	{code: ServerDoesNotExit},
	{code: ServerCheckFails},
	{code: ServerOutOfMemory},
	{code: ServerCrashLoop, follows: []Code{ServerCheckFails, ServerOutOfMemory}},
	{code: ServerWrongAnswers},
	{code: ServerStalled, follows: and(serverLost, ServerWrongAnswers)},
	{code: ServerUnresponsive, follows: and(serverLost, ServerStalled)},
	{code: ServerErrors, follows: and(serverLost, ServerWrongAnswers, ServerStalled)},
	{code: ServerSlow, follows: and(serverLost, ServerWrongAnswers, ServerStalled)},
	{code: ServerNotReady, follows: and(serverTrouble, ServerCheckFails)},
	{code: ServerUnreachable, follows: serverTrouble},
	{code: ServerWrongModel, follows: serverTrouble},
	{code: ServerWeightsDiffer},
	{code: ServerCapacityUnknown, follows: serverTrouble},
	{code: PromotionFailed, follows: serverLost},
	{code: PrimaryFailing, follows: and(serverTrouble, ServerUnreachable, GateUnreachable, CertificateExpired)},
	{code: StandbyIneligible, follows: slices.Concat(nodeTrouble, serverTrouble,
		[]Code{NodeBehind, ServerUnreachable, GateUnreachable, PromotionFailed})},

	{code: GroupEmpty},
	{code: GroupHeld},
	{code: GroupPaused},
	{code: LeaseFailsafe, scope: fromAnywhere, follows: diskTrouble},
	{code: LeaseLate, scope: fromAnywhere, follows: and(nodeTrouble, NoLeader)},
	{code: NoPrimary, follows: slices.Concat(nodeTrouble, serverTrouble,
		[]Code{NoLeader, GroupHeld, GroupPaused, PromotionFailed, StandbyIneligible})},
	{code: NoStandby, scope: fromStandbys, follows: slices.Concat(nodeTrouble, serverTrouble,
		[]Code{NoLeader, StandbyIneligible})},
	{code: CapacityShort, follows: serverTrouble},
	{code: RequestsUnserved, follows: []Code{GroupEmpty, NoPrimary, CapacityShort}},
	{code: RolloutFailed},
	{code: RolloutPaused},

	{code: BackupsNotConfigured},
	{code: BackupsFailing, scope: perCluster},
	{code: BackupSlow},
	{code: BackupsNotPruned, follows: []Code{BackupsFailing}},
	{code: BackupsNotRestored},
	{code: FleetVersionDiffers},
	{code: FleetHostRemoved},
	{code: FleetConfigDiffers},
	{code: Other, scope: perLine},
}

// Codes returns all codes.
func Codes() []Code {
	var codes []Code
	for _, k := range catalog {
		codes = append(codes, k.code)
	}
	return codes
}

// rank returns the index of a code in the catalog. One of a later release counts as Other.
func (c Code) rank() int {
	if i := slices.IndexFunc(catalog, func(k kind) bool { return k.code == c }); i >= 0 {
		return i
	}
	return Other.rank()
}

func (c Code) has(s scope) bool { return catalog[c.rank()].scope&s != 0 }

// OfServer returns the code of the problem of a model server that is ejected or not ready.
func OfServer(code condition.Code) Code {
	switch code {
	case condition.Stalled, condition.StalledInPrompt:
		return ServerStalled
	case condition.Unresponsive:
		return ServerUnresponsive
	case condition.Errors:
		return ServerErrors
	case condition.WrongAnswers, condition.StillWrong:
		return ServerWrongAnswers
	case condition.Slow:
		return ServerSlow
	case condition.DoesNotExit:
		return ServerDoesNotExit
	case condition.CrashLoop:
		return ServerCrashLoop
	default:
		return ServerNotReady
	}
}
