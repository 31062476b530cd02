// SPDX-License-Identifier: Apache-2.0

package state

import (
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addSchema adds the names of all fields and enum values that a message can contain.
func addSchema(names map[string]bool, m protoreflect.MessageDescriptor) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		if names[shortName(f)] {
			continue
		}
		names[shortName(f)] = true
		if f.Message() != nil {
			addSchema(names, f.Message())
		}
		for j := 0; f.Enum() != nil && j < f.Enum().Values().Len(); j++ {
			names[shortName(f.Enum().Values().Get(j))] = true
		}
	}
}

// A 0.1.0 node halts on a field or enum value that it does not know.
func TestEveryLogFieldHasALevel(t *testing.T) {
	baseline, err := os.ReadFile("testdata/log-schema-0.1.0.txt") // Never add to this file.
	if err != nil {
		t.Fatal(err)
	}
	schema := map[string]bool{}
	messages := pb.File_hastate_v1_log_proto.Messages()
	for i := range messages.Len() {
		addSchema(schema, messages.Get(i))
	}
	for _, name := range append(strings.Fields(string(baseline)), slices.Concat(addedAtLevel[:]...)...) {
		if !schema[name] {
			t.Errorf("%s is listed twice or is not in the log schema", name)
		}
		delete(schema, name)
	}
	delete(schema, "PutRequest.epoch") // see TestPutEpochStaysOutOfTheLog
	for name := range schema {
		t.Errorf("%s is new in the log schema: give it a feature level in addedAtLevel", name)
	}
}

func TestPutEpochStaysOutOfTheLog(t *testing.T) {
	put := &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Id: "a"}, Epoch: 5}}}
	cmd := &pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{put}}}}
	if CheckCommand(cmd) == nil {
		t.Error("the command may be proposed")
	}
}

// A released node supports its level, and would still halt on a field that was added to it later.
func TestReleasedLevelsAreClosed(t *testing.T) {
	for level, want := range map[uint32]int{
		feature.Level1: 4, feature.Level2: 81, feature.Level3: 51, feature.Level4: 2,
	} {
		if got := len(addedAtLevel[level]); got != want {
			t.Errorf("level %d was released with %d names and has %d: put new ones in a higher level", level, want, got)
		}
	}
}

func TestSessionWritesNeedALevelOnlyForLabels(t *testing.T) {
	schema := map[string]bool{}
	addSchema(schema, (&pb.SessionOps{}).ProtoReflect().Descriptor())
	addSchema(schema, (&pb.RequestId{}).ProtoReflect().Descriptor())
	fields := (&pb.Command{}).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		schema[shortName(fields.Get(i))] = fields.Get(i).ContainingOneof() == nil
	}
	for _, name := range slices.Concat(addedAtLevel[:]...) {
		known := name == "AppendRequest.labels" || strings.HasPrefix(name, "AppendRequest.LabelsEntry.")
		if schema[name] && !known {
			t.Errorf("%s can be part of a session write, which RequiredLevel does not inspect", name)
		}
	}
}

func TestRequiredLevel_FindsNestedFields(t *testing.T) {
	saved := addedAtLevel
	defer func() { addedAtLevel = saved }()
	addedAtLevel[feature.Level2] = []string{"RenewBatch.Item.epoch", "MEMBER_ROLE_VOTER"}
	renew := func(items ...*pb.RenewBatch_Item) *pb.Command {
		return &pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{Items: items}}}
	}
	voter := &pb.SetMember{Member: &pb.Member{Role: pb.MemberRole_MEMBER_ROLE_VOTER}}
	for _, c := range []struct {
		cmd   *pb.Command
		level uint32
		field string
	}{
		{renew(&pb.RenewBatch_Item{}), 1, ""},
		{renew(&pb.RenewBatch_Item{}, &pb.RenewBatch_Item{Epoch: 5}), 2, "epoch"},
		{&pb.Command{Op: &pb.Command_SetMember{SetMember: voter}}, 2, "MEMBER_ROLE_VOTER"},
	} {
		if level, field := RequiredLevel(c.cmd); level != c.level || field != c.field {
			t.Errorf("%v needs level %d for %q", c.cmd, level, field)
		}
	}
}
