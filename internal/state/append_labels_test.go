// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type labels = map[string]string

func appendWith(offset uint64, data string, l labels) *pb.Command {
	return sessions(opAppend(&pb.AppendRequest{Group: "g", Id: "s", Offset: offset, Data: []byte(data), Labels: l}))
}

func TestAppendSetsLabels(t *testing.T) {
	m := newMachine(t)
	check := func(want labels) *pb.Session {
		t.Helper()
		s, _, err := m.Session("g", "s")
		if err != nil || !maps.Equal(s.GetLabels(), want) {
			t.Fatalf("%v, %v; want the labels %v", s, err, want)
		}
		return s
	}
	must(t, m, appendWith(0, "a", labels{"user": "ann", "topic": "tea"}))
	must(t, m, appendWith(1, "b", nil))
	published := check(labels{"user": "ann", "topic": "tea"})
	must(t, m, appendWith(2, "", labels{"topic": "cake", "done": ""}))
	now := labels{"user": "ann", "topic": "cake", "done": ""}
	revision := check(now).GetRevision()
	if published.GetLabels()["topic"] != "tea" {
		t.Error("a published record was changed")
	}

	// Repeats and refusals change nothing.
	must(t, m, appendWith(2, "", labels{"done": ""}))
	must(t, m, appendWith(0, "a", labels{"user": "ann", "topic": "tea"}))
	many := labels{}
	for i := range hastate.MaxMapEntries - len(now) + 1 {
		many[fmt.Sprint(i)] = ""
	}
	want(t, apply(t, m, appendWith(2, "c", many)), codeLimit)
	want(t, apply(t, m, appendWith(2, "c", labels{"": "x"})), codeInvalid)
	if check(now).GetRevision() != revision {
		t.Error("the session was written")
	}
}

func TestLabelsOfAnAppendAndQuotasNeedLevel5(t *testing.T) {
	m := newMachine(t)
	must(t, m, initCluster("c"))
	for _, level := range []uint32{feature.Level4, feature.Level5} {
		must(t, m, raiseLevel(level))
		for _, cmd := range []*pb.Command{
			appendWith(0, "a", labels{"user": "ann"}),
			configure("g", &pb.GroupPolicy{SessionQuotaBytes: 1}),
		} {
			if err := m.CheckCommand(cmd); errors.Is(err, hastate.ErrPrecondition) != (level == feature.Level4) {
				t.Errorf("level %d, %v: %v", level, cmd, err)
			}
		}
	}
}
