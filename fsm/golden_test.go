// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bufio"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var update = flag.Bool("update", false, "write the golden files; only for records that were added")

// goldenCommands has one of each command, with every field set.
func goldenCommands() map[string]*pb.Command {
	ref := &pb.ModelRef{Name: "llama", Version: "3", Digest: digestA}
	return map[string]*pb.Command{
		"set_drill": {Op: &pb.Command_SetDrill{SetDrill: &pb.Drill{
			Id: 1, Group: "g", Fault: 2, NodeId: "n1", Epoch: 3, Done: true, Failure: "f", TakeoverMs: 4, RecoveryMs: 5,
		}}},
		"sessions": with(7, 8, 3, sessions(
			opPut(&pb.PutRequest{Session: &pb.Session{
				Group:       "g",
				Id:          "s",
				Owner:       "n1",
				Value:       []byte("v"),
				BaseOffset:  4,
				ModelDigest: digestA,
				Adapter:     "lora",
				Pointers:    map[string]string{"kv": "file:/x"},
				Labels:      map[string]string{"user": "u"},
				Epoch:       5,
				TtlMs:       6,
			}, IfRevision: 9}),
			opPut(&pb.PutRequest{Session: &pb.Session{Group: "g", Id: "t"}, IfAbsent: true}),
			opAppend(&pb.AppendRequest{
				Group:      "g",
				Id:         "s",
				Offset:     5,
				Data:       []byte("w"),
				Epoch:      5,
				TrimBefore: 1,
				Owner:      "n2",
				TtlMs:      9,
			}),
			opDelete(&pb.DeleteRequest{Group: "g", Id: "s", IfRevision: 3, Epoch: 5}),
			opTouch(&pb.TouchRequest{Group: "g", Id: "s", TtlMs: 3, Epoch: 5}))),
		"open_client": openClient("worker"),
		"expire": cmdExpire(&pb.Expire{
			Sessions: []*pb.Expire_SessionItem{{Group: "g", Id: "s", IfRevision: 3}},
			Clients:  []*pb.Expire_ClientItem{{Client: 7, IfSeq: 8}},
		}),
		"age": cmdAge(5, 6),
		"grant": cmdGrant(&pb.Grant{
			Group:       "g",
			Holder:      "n1",
			TtlMs:       1200,
			IfEpoch:     4,
			IfLastRenew: 5,
			Nomination:  6,
			Kind:        pb.TransitionKind_TRANSITION_KIND_FAILOVER,
			Reason:      "lease expired",
			DetectedBy:  "n2",
			DetectMs:    7,
			GrantMs:     8,
		}),
		"renew": renew("n1", renewal("g", 5), renewal("h", 6)),
		"release": cmdRelease(&pb.Release{
			Group:         "g",
			Holder:        "n1",
			Epoch:         5,
			Reason:        "exit",
			PromoteFailed: true,
			DetectMs:      6,
		}),
		"handover": cmdHandover(&pb.Handover{
			Group:      "g",
			From:       "n1",
			IfEpoch:    5,
			To:         "n2",
			TtlMs:      1200,
			Nomination: 6,
			Kind:       3,
			Reason:     "r",
			GrantMs:    7,
		}),
		"revoke": cmdRevoke("g", 5),
		"serving": {Op: &pb.Command_Serving{Serving: &pb.Serving{
			Group: "g", Holder: "n1", Epoch: 5, PromoteMs: 6, Model: ref,
		}}},
		"configure_group": {
			Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{Group: "g", Policy: &pb.GroupPolicy{
				TtlMs:             1,
				MaxFailovers:      2,
				CalmMs:            3,
				MaxLag:            4,
				DrainMs:           5,
				PromoteTimeoutMs:  6,
				PreferredZone:     "z",
				SessionValueBytes: 7,
			}, DesiredModel: ref, ClearDesiredModel: true}},
		},
		"delete_group": cmdDeleteGroup("g", 5, 6),
		"pause_group":  {Op: &pb.Command_PauseGroup{PauseGroup: &pb.PauseGroup{Group: "g", Reason: "r"}}},
		"resume_group": {Op: &pb.Command_ResumeGroup{ResumeGroup: &pb.ResumeGroup{Group: "g"}}},
		"calm":         {Op: &pb.Command_Calm{Calm: &pb.Calm{Group: "g", IfEpoch: 5}}},
		"report_instance": {Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{Instance: &pb.Instance{
			Group: "g", NodeId: "n1", Address: "a:1", State: 5, Reason: "r", Model: ref,
			Tags: &pb.InstanceTags{NoFailover: true, Priority: -2, Zone: "z"}, Engine: "vllm",
		}}}},
		"remove_instance": cmdRemoveInstance("g", "n1"),
		"register_model": {Op: &pb.Command_RegisterModel{RegisterModel: &pb.RegisterModel{Model: &pb.ModelVersion{
			Ref:             ref,
			Uri:             "hf:x",
			Engine:          "vllm",
			ArgsDigest:      "a",
			TokenizerDigest: "t",
			Adapters:        map[string]string{"l": "d"},
			Labels:          map[string]string{"k": "v"},
			SizeBytes:       9,
			CreatedBy:       "me",
		}}}},
		"set_model_alias": setAlias("llama", "champion", "3", "2"),
		"delete_model_alias": {
			Op: &pb.Command_DeleteModelAlias{DeleteModelAlias: &pb.DeleteModelAlias{Name: "llama", Alias: "champion"}},
		},
		"retire_model": {Op: &pb.Command_RetireModel{RetireModel: &pb.RetireModel{Name: "llama", Version: "3"}}},
		"start_rollout": {
			Op: &pb.Command_StartRollout{StartRollout: &pb.StartRollout{Group: "g", Target: ref, Plan: &pb.RolloutPlan{
				Strategy:         1,
				MaxUnavailable:   2,
				BakeMs:           3,
				StepMs:           4,
				WholeMs:          5,
				AllowSessionMove: true,
				MaxErrorPermille: 6,
			}}},
		},
		"steer_rollout": {
			Op: &pb.Command_SteerRollout{SteerRollout: &pb.SteerRollout{Group: "g", Order: 1, Reason: "r"}},
		},
		"steer_rollout to pause it": pauseFor("r"),
		"advance_rollout": {Op: &pb.Command_AdvanceRollout{AdvanceRollout: &pb.AdvanceRollout{
			Group: "g", IfRevision: 5, Step: 1, NodeId: "n1", Reason: "r",
		}}},
		"refuse_model": {
			Op: &pb.Command_RefuseModel{
				RefuseModel: &pb.RefuseModel{Group: "g", Number: 5, NodeId: "n1", Digest: digestA, Reason: "r"},
			},
		},
		"init_cluster":  initCluster("c1"),
		"set_member":    setMember("n1"),
		"delete_member": {Op: &pb.Command_DeleteMember{DeleteMember: &pb.DeleteMember{NodeId: "n1"}}},

		"init_cluster at level 2": {
			Op: &pb.Command_InitCluster{
				InitCluster: &pb.InitCluster{ClusterId: "c1", FeatureLevel: 2, EnforceRoles: true},
			},
		},
		"raise_feature_level":  raiseLevel(2),
		"set_auth_enforced":    enforce(true),
		"revoke_certificate":   revokeCert("ab"),
		"unrevoke_certificate": unrevokeCert("ab"),
		"append_audit": audit(&pb.AuditEntry{
			Number: 1, UnixMs: 2, Who: "w", Role: "r", From: "f", Node: "n", Action: "a", Target: "t", Outcome: "o",
		}),
		"erase_deleted": eraseDeleted(),
		"report_requests": {Op: &pb.Command_ReportRequests{ReportRequests: &pb.ReportRequests{
			Group:  "g",
			Batch:  1,
			NodeId: "n1",
			Counts: &pb.RequestCounts{Served: 2, Saved: 3, Failed: 4, ServerErrors: 5},
		}}},
		"report_service": {
			Op: &pb.Command_ReportService{ReportService: &pb.ReportService{Group: "g", Epoch: 1, Cause: 9, AgoMs: 2}},
		},
		"report_expiry": {Op: &pb.Command_ReportExpiry{ReportExpiry: &pb.ReportExpiry{Group: "g", IfLastRenew: 3}}},
		"recover": {
			Op: &pb.Command_Recover{Recover: &pb.Recover{Groups: []string{"g"}, Epoch: 1, RevisionLeap: 2}},
		},
	}
}

// goldenRecords is everything that logs and state files hold.
func goldenRecords(t *testing.T) map[string][]byte {
	t.Helper()
	out := map[string][]byte{}
	add := func(name string, m proto.Message) {
		b, err := state.EncodeRecord(m)
		if err != nil {
			t.Fatal(err)
		}
		out[name] = b
	}
	for name, c := range goldenCommands() {
		add("entry "+name, &pb.Entry{WallUnixMs: 1_700_000_000_000, Commands: []*pb.Command{c}})
	}
	add("group", &pb.Group{
		Name:               "g",
		Phase:              serving,
		Holder:             "n1",
		Epoch:              2,
		TtlMs:              3,
		LastRenew:          4,
		Revoked:            true,
		Paused:             true,
		PauseReason:        "p",
		Held:               true,
		FailoversSinceCalm: 5,
		Policy:             &pb.GroupPolicy{TtlMs: 1},
		DesiredModel:       &pb.ModelRef{Name: "m"},
		Nomination:         6,
		LastHolder:         "n2",
		ReleaseReason:      "r",
		Revision:           7,
		Transitions:        8,
		ReleasedUnixMs:     9,
		ReleaseDetectMs:    10,
	})
	add("rollout", &pb.Rollout{
		Group:         "g",
		Number:        1,
		Target:        &pb.ModelRef{Name: "m"},
		Previous:      &pb.ModelRef{Name: "n"},
		Plan:          &pb.RolloutPlan{Strategy: 1},
		Phase:         2,
		Paused:        true,
		Reason:        "r",
		Instances:     []*pb.RolloutInstance{{NodeId: "n1", Desired: &pb.ModelRef{Name: "m"}, State: 3, Reason: "s"}},
		PhaseIndex:    4,
		StepIndex:     5,
		StartedUnixMs: 6,
		EndedUnixMs:   7,
		Revision:      8,
	})
	add("rollout that is paused", &pb.Rollout{Group: "g", Number: 1, Phase: 1, Paused: true, PauseReason: "r"})
	add("transition", &pb.Transition{
		Group:         "g",
		Number:        1,
		Kind:          2,
		Outcome:       3,
		From:          "a",
		To:            "b",
		EpochBefore:   4,
		Epoch:         5,
		Reason:        "r",
		DetectedBy:    "d",
		GrantedUnixMs: 6,
		EndedUnixMs:   7,
		DetectMs:      8,
		GrantMs:       9,
		PromoteMs:     10,
		ServeMs:       11,
		Detail:        "x",
	})
	add("result", &pb.Result{
		Code:            codeConflict,
		Message:         "m",
		Revision:        1,
		Sessions:        []*pb.SessionOpResult{{Revision: 1, EndOffset: 2, Deleted: true}},
		Client:          2,
		Epoch:           3,
		Holder:          "h",
		ConflictKey:     "k",
		CurrentRevision: 4,
		CurrentOffset:   5,
		Limit:           "l",
		LimitMaximum:    6,
		LimitActual:     7,
		Refused:         []*pb.RenewRefusal{{Group: "g", NewestEpoch: 1, Holder: "h"}},
		Index:           8,
	})
	w := &state.Writer{
		Number:     7,
		Name:       "w",
		AckedBelow: 2,
		HighestSeq: 5,
		Answered:   []state.Answer{{Seq: 2, Result: out["result"]}, {Seq: 5}},
	}
	out["client"] = w.Encode()
	w.UsedAge = 8
	out["client with an age"] = w.Encode()
	add("session", &pb.Session{Group: "g", Id: "s", TtlMs: 1, Revision: 2, CreateRevision: 3, WrittenAgeMs: 4})
	x := newIndex()
	block := &journalWriter{next: &journal{next: 6}, others: map[uint32]uint32{}}
	n, deleted := x.add("g\x00s"), x.add("g\x00t")
	block.entries = x.entries
	err := errors.Join(block.put(n, []byte("g\x00s"), out["session"]), block.put(deleted, []byte("g\x00t"), nil))
	if err != nil {
		t.Fatal(err)
	}
	out["block 6 of the sessions"] = sealed(state.TableSessions, string(numberBytes(6)),
		appendHeads(block.block, numberBytes(6), block.heads))
	out["meta of format 7"] = (&meta{
		applied:            1,
		term:               2,
		revision:           3,
		clusterID:          "c1",
		configuration:      []byte("conf"),
		configurationIndex: 4,
		tally:              tally{5, 6},
		age:                7,
	}).encode()
	return out
}

// TestGoldenBytes: what was written once is read, and written, alike for ever.
func TestGoldenBytes(t *testing.T) {
	path := filepath.Join("testdata", "records.golden")
	records := goldenRecords(t)
	if *update {
		var b strings.Builder
		for _, name := range slices.Sorted(maps.Keys(records)) {
			fmt.Fprintf(&b, "%s: %s\n", name, hex.EncodeToString(records[name]))
		}
		if err := os.MkdirAll("testdata", 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(b.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	seen := 0
	for lines := bufio.NewScanner(f); lines.Scan(); seen++ {
		name, digits, _ := strings.Cut(lines.Text(), ": ")
		if got := hex.EncodeToString(records[name]); got != digits {
			t.Errorf("%s is encoded as\n%s, was\n%s", name, got, digits)
		}
		if kind, found := strings.CutPrefix(name, "entry "); found {
			b, err := hex.DecodeString(digits)
			if err != nil {
				t.Fatal(err)
			}
			e, err := state.DecodeEntry(b)
			if err != nil || !proto.Equal(e.GetCommands()[0], goldenCommands()[kind]) {
				t.Errorf("%s is decoded as %v, %v", name, e, err)
			}
		}
	}
	if seen != len(records) {
		t.Errorf("%d golden records, want %d", seen, len(records))
	}
}

// TestGoldenHasEveryCommand: a new command needs a golden record.
func TestGoldenHasEveryCommand(t *testing.T) {
	have := map[string]bool{}
	for _, c := range goldenCommands() {
		have[reflect.TypeOf(c.GetOp()).String()] = true
	}
	ops := (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	if len(have) != ops.Len() {
		t.Errorf("%d commands have golden records, there are %d", len(have), ops.Len())
	}
}
