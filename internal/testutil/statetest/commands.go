// SPDX-License-Identifier: Apache-2.0

// Package statetest builds and applies commands for the tests of internal/state and fsm.
package statetest

import (
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TB is what testing.TB and *rapid.T share.
type TB interface {
	Helper()
	Errorf(string, ...any)
	Fatalf(string, ...any)
}

// Machine is an *fsm.Machine. The tests of fsm import this package, so it cannot import fsm.
type Machine interface {
	Apply(*raft.Log) any
	Applied() (index, term uint64)
	Hash() (uint64, [32]byte)
	Instances(group string) []*pb.Instance
	Session(group, id string) (*pb.Session, bool, error)
	Group(name string) (*pb.Group, bool)
	Rollout(group string) (*pb.Rollout, bool)
}

// LeavingNothing releases the group's lease and removes its instances.
func LeavingNothing(t *testing.T, m Machine, group string) *pb.Group {
	t.Helper()
	if g, _ := m.Group(group); g.GetHolder() != "" {
		Must(t, m, CmdRelease(&pb.Release{Group: group, Holder: g.GetHolder(), Epoch: g.GetEpoch(), Reason: "r"}))
	}
	for _, i := range m.Instances(group) {
		Must(t, m, CmdRemoveInstance(group, i.GetNodeId()))
	}
	g, _ := m.Group(group)
	return g
}

func GroupOf(t TB, m Machine, name string) *pb.Group {
	t.Helper()
	g, found := m.Group(name)
	if !found {
		t.Fatalf("no group %s", name)
	}
	return g
}

func LogOf(t TB, index uint64, cmds ...*pb.Command) *raft.Log {
	t.Helper()
	data, err := proto.Marshal(&pb.Entry{WallUnixMs: int64(1000 * index), Commands: cmds})
	if err != nil {
		t.Fatalf("encode entry: %v", err)
	}
	return &raft.Log{Index: index, Term: 1, Type: raft.LogCommand, Data: data}
}

// ApplyAt applies commands as one entry.
func ApplyAt(t TB, m Machine, index uint64, cmds ...*pb.Command) []*pb.Result {
	t.Helper()
	rs, isResults := m.Apply(LogOf(t, index, cmds...)).([]*pb.Result)
	if !isResults || len(rs) != len(cmds) {
		t.Fatalf("apply entry %d: no results", index)
	}
	return rs
}

// Apply applies commands as the next entry and returns the last result.
func Apply(t TB, m Machine, cmds ...*pb.Command) *pb.Result {
	t.Helper()
	applied, _ := m.Applied()
	rs := ApplyAt(t, m, applied+1, cmds...)
	return rs[len(rs)-1]
}

func Want(t TB, r *pb.Result, code pb.ResultCode) *pb.Result {
	t.Helper()
	if r.GetCode() != code {
		t.Fatalf("result %v, want code %v", r, code)
	}
	return r
}

func Must(t TB, m Machine, cmds ...*pb.Command) *pb.Result {
	t.Helper()
	return Want(t, Apply(t, m, cmds...), pb.ResultCode_RESULT_CODE_OK)
}

func HashOf(t TB, m Machine) [32]byte {
	t.Helper()
	applied, _ := m.Applied()
	index, sum := m.Hash()
	if index != applied {
		t.Fatalf("hash is of entry %d, applied is %d", index, applied)
	}
	return sum
}

func Sessions(ops ...*pb.SessionOp) *pb.Command {
	return &pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: ops}}}
}

func OpPut(r *pb.PutRequest) *pb.SessionOp { return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: r}} }

func OpAppend(r *pb.AppendRequest) *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Append{Append: r}}
}

func OpDelete(r *pb.DeleteRequest) *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: r}}
}

func OpTouch(r *pb.TouchRequest) *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: r}}
}

func Put(group, id, value string) *pb.Command {
	return Sessions(OpPut(&pb.PutRequest{Session: &pb.Session{Group: group, Id: id, Value: []byte(value)}}))
}

func With(client, seq, acked uint64, c *pb.Command) *pb.Command {
	c.Request = &pb.RequestId{Client: client, Seq: seq, AckedBelow: acked}
	return c
}

func OpenClient(name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_OpenClient{OpenClient: &pb.OpenClient{Name: name}}}
}

func Report(group, node string) *pb.Command {
	return &pb.Command{Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{Instance: &pb.Instance{
		Group: group, NodeId: node, Address: node + ":80", State: pb.InstanceState_INSTANCE_STATE_READY,
	}}}}
}

func CmdGrant(g *pb.Grant) *pb.Command {
	if g.TtlMs == 0 {
		g.TtlMs = 1200
	}
	if g.Kind == 0 {
		g.Kind = pb.TransitionKind_TRANSITION_KIND_FAILOVER
	}
	return &pb.Command{Op: &pb.Command_Grant{Grant: g}}
}

func Renew(holder string, items ...*pb.RenewBatch_Item) *pb.Command {
	return &pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{Holder: holder, Items: items}}}
}

func Renewal(group string, epoch uint64) *pb.RenewBatch_Item {
	return &pb.RenewBatch_Item{Group: group, Epoch: epoch}
}

func CmdRelease(r *pb.Release) *pb.Command {
	return &pb.Command{Op: &pb.Command_Release{Release: r}}
}

func CmdHandover(h *pb.Handover) *pb.Command {
	if h.TtlMs == 0 {
		h.TtlMs = 1200
	}
	if h.Kind == 0 {
		h.Kind = pb.TransitionKind_TRANSITION_KIND_SWITCHOVER
	}
	return &pb.Command{Op: &pb.Command_Handover{Handover: h}}
}

func CmdRevoke(group string, epoch uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_Revoke{Revoke: &pb.Revoke{Group: group, IfEpoch: epoch, Reason: "operator"}}}
}

func CmdPause(group string) *pb.Command {
	return &pb.Command{Op: &pb.Command_PauseGroup{PauseGroup: &pb.PauseGroup{Group: group, Reason: "upgrade"}}}
}

func CmdServing(group, holder string, epoch, ms uint64) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_Serving{
			Serving: &pb.Serving{Group: group, Holder: holder, Epoch: epoch, PromoteMs: ms, ServeMs: ms / 10},
		},
	}
}

func Configure(group string, p *pb.GroupPolicy) *pb.Command {
	return &pb.Command{Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{Group: group, Policy: p}}}
}

func CmdRemoveInstance(group, node string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RemoveInstance{RemoveInstance: &pb.RemoveInstance{Group: group, NodeId: node}}}
}

func CmdDeleteGroup(group string, epoch, renewed uint64) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_DeleteGroup{DeleteGroup: &pb.DeleteGroup{Group: group, IfEpoch: epoch, IfLastRenew: renewed}},
	}
}

func CmdExpire(e *pb.Expire) *pb.Command {
	return &pb.Command{Op: &pb.Command_Expire{Expire: e}}
}

func InitCluster(id string) *pb.Command {
	return &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: id}}}
}

func SetMember(id string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetMember{SetMember: &pb.SetMember{Member: &pb.Member{
		NodeId: id, Address: id + ":7000", Role: pb.MemberRole_MEMBER_ROLE_VOTER,
	}}}}
}

func RaiseLevel(level uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_RaiseFeatureLevel{RaiseFeatureLevel: &pb.RaiseFeatureLevel{Level: level}}}
}

func RevokeCert(id string) *pb.Command {
	cert := &pb.RevokedCertificate{Id: id, Name: "app", RevokedBy: "admin"}
	return &pb.Command{Op: &pb.Command_RevokeCertificate{RevokeCertificate: &pb.RevokeCertificate{Certificate: cert}}}
}

func UnrevokeCert(id string) *pb.Command {
	return &pb.Command{Op: &pb.Command_UnrevokeCertificate{UnrevokeCertificate: &pb.UnrevokeCertificate{Id: id}}}
}

func Audit(entries ...*pb.AuditEntry) *pb.Command {
	return &pb.Command{Op: &pb.Command_AppendAudit{AppendAudit: &pb.AppendAudit{Entries: entries}}}
}

func ValueOf(t *testing.T, m Machine, id string) (value []byte, end uint64) {
	t.Helper()
	x, _, err := m.Session("g", id)
	if err != nil {
		t.Fatal(err)
	}
	return x.GetValue(), state.SessionEnd(x)
}

func RegisterModel(name, version, digest string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RegisterModel{RegisterModel: &pb.RegisterModel{Model: &pb.ModelVersion{
		Ref: &pb.ModelRef{Name: name, Version: version, Digest: digest}, Uri: "hf:x/y",
	}}}}
}

func SetAlias(name, alias, version, ifVersion string) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_SetModelAlias{
			SetModelAlias: &pb.SetModelAlias{Name: name, Alias: alias, Version: version, IfVersion: ifVersion},
		},
	}
}

func CmdStart(group, version string) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_StartRollout{
			StartRollout: &pb.StartRollout{Group: group, Target: &pb.ModelRef{Name: "m", Version: version}},
		},
	}
}

func CmdSteer(group string, o pb.RolloutOrder) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_SteerRollout{SteerRollout: &pb.SteerRollout{Group: group, Order: o, Reason: "because"}},
	}
}

func PauseFor(reason string) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_SteerRollout{
			SteerRollout: &pb.SteerRollout{Group: "g", Order: pb.RolloutOrder_ROLLOUT_ORDER_PAUSE, PauseReason: reason},
		},
	}
}

func WantModel(group, version string) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_ConfigureGroup{
			ConfigureGroup: &pb.ConfigureGroup{Group: group, DesiredModel: &pb.ModelRef{Name: "m", Version: version}},
		},
	}
}

func RolloutOf(t TB, m Machine) *pb.Rollout {
	t.Helper()
	r, found := m.Rollout("g")
	if !found {
		t.Fatalf("there is no rollout")
	}
	return r
}

// Advance makes a step on the rollout as it is.
func Advance(t TB, m Machine, step pb.RolloutStep, node string) *pb.Result {
	t.Helper()
	return Apply(t, m, &pb.Command{Op: &pb.Command_AdvanceRollout{AdvanceRollout: &pb.AdvanceRollout{
		Group: "g", IfRevision: RolloutOf(t, m).GetRevision(), Step: step, NodeId: node, Reason: "why",
	}}})
}
