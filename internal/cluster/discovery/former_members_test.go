// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/hastate/hastate/internal/cluster/recovery"
	"github.com/hastate/hastate/internal/peerpb"
)

func TestFormerMember_IsReportedUntilItRejoins(t *testing.T) {
	n := openNode(t)
	generation, err := recovery.OpenGeneration(filepath.Join(t.TempDir(), recovery.File))
	if err != nil {
		t.Fatal(err)
	}
	n.cfg.Generation = generation
	if err := errors.Join(generation.Join(5), n.identity.Pin("c1")); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		id         string
		generation uint64
		problems   int
	}{{"n3", 0, 1}, {"n4", 5, 1}, {"n3", 5, 0}} {
		err := n.checkGeneration(&peerpb.HelloRequest{NodeId: step.id, ClusterId: "c1", Generation: step.generation})
		got := n.foreign.problems(
			n.cfg.Clock.Now(),
		)
		if len(got) != step.problems ||
			(err == nil) != (step.generation == 5) {
			t.Errorf("after %+v: %q, %v", step, got, err)
		}
	}
}
