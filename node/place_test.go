// SPDX-License-Identifier: Apache-2.0

package node

import (
	"errors"
	"testing"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
)

// A folder that comes from another host, or whose node has another model server by now, may belong
// to a primary that runs on. So it is until the node has run for longer than any lease, however
// often it is started.
func TestPlace(t *testing.T) {
	t.Parallel()
	c := single(t.TempDir())
	starts := func(host, target string, moved bool) *Node {
		t.Helper()
		c.Faults.HostBoot = host
		c.Instances = []InstanceConfig{{Attach: adapter.Config{Kind: "vllm", Target: target, Killable: true}}}
		n := opens(t, c)
		if n.moved != moved {
			t.Errorf("on %s beside %s: moved is %v", host, target, n.moved)
		}
		closes(t, n)
		return n
	}
	const one, two = "http://127.0.0.1:8000", "http://127.0.0.1:8001"
	starts("a", one, true) // a lost node may have had its id
	starts("a", one, true)
	log, err := logstore.Open(logstore.Options{
		Path:  logstore.PathIn(c.DataDir, DefaultLogStore),
		Kind:  DefaultLogStore,
		Clock: clock.Boot{},
		Halt:  func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(log.SetUint64([]byte("CurrentTerm"), 1), log.Close()); err != nil {
		t.Fatal(err)
	}
	starts("a", one, false)
	starts("b", one, true)
	starts("a", one, true)
	n := starts("b", one, true)
	if err := n.dir.NotePlace(t.Context(), n.fingerprint(), n.opened.Add(-datadir.LongestLease)); err != nil {
		t.Fatal(err)
	}
	starts("b", one, false)
	starts("b", two, true)
}
