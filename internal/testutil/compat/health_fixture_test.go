// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"path/filepath"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The fixture has the records of a server that works, of one that hangs, and of a spare.
func TestFixture_Health(t *testing.T) {
	t.Parallel()
	for _, release := range releasesSince("v0.7.0") {
		t.Run(release, func(t *testing.T) { testHealth(t, release) })
	}
}

func testHealth(t *testing.T, release string) {
	t.Helper()
	dir := unpack(t, release, "health")
	want := expected[pb.GetGroupResponse](t, dir, "group").GetInstances()[1:]
	if want[0].GetCode() != "stalled" || want[1].GetSpareState() == "" {
		t.Fatalf("the fixture has no stalled server or no spare: %v", want)
	}
	var got []*pb.Instance
	state := openState(t, dir)
	for _, id := range []string{"n2", "n3"} { // n1 has stopped since the release reported it
		instance, _ := state.Instance("chat", id)
		got = append(got, instance)
	}
	compare(t, "instances", got, want)

	baseline := adapter.ReadBaseline(filepath.Join(dir, "data", "baseline-chat.json"))
	if baseline.Model != "llama-v1" || !baseline.CanaryPassed || baseline.Setup == "" || baseline.TokenTime <= 0 {
		t.Errorf("the baseline is read as %+v", baseline)
	}
}
