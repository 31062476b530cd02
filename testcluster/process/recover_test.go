// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

func TestHactlRecover(t *testing.T) {
	t.Parallel()
	c := newCluster(t, options{models: true})
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	h.ok("session", "put", "kept", "value")
	h.fails(1, []string{"a quorum is reachable"}, "recover", "--yes")

	_, before := c.serving(0)
	survivor := c.leader()
	lost := c.but(survivor)
	for _, l := range lost {
		kill(t, l.node, l.model)
	}
	eventually(t, "a plan", func() error {
		r := h.run("recover", "--dry-run")
		if r.code != 0 || !strings.Contains(r.stdout, survivor.id+" has the newest log") {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	t.Log(h.ok("recover", "--dry-run"))
	if r := h.run("recover"); r.code != 2 || !strings.Contains(r.stderr, "--yes") {
		t.Errorf("without a confirmation: %v", r)
	}
	if plan := h.json("recover", "--dry-run"); plan["recovered"] != false || at(plan, "lost", 1, "node_id") == nil {
		t.Errorf("dry run: %v", plan)
	}
	if plan := h.json("recover", "--yes"); plan["recovered"] != true || at(plan, "voters", 0) != survivor.id {
		t.Errorf("recovery: %v", plan)
	}
	primary, _ := c.serving(before + 1e10)
	if primary != survivor || !survivor.node.Running() || !survivor.model.Running() {
		t.Errorf("the primary is %s, or a process of %s has ended", primary.id, survivor.id)
	}
	h.says([]string{"5 bytes"}, "session", "get", "kept")

	c.startNode(lost[0])
	eventually(t, "advice in the former member's status and log", func() error {
		const advice = "to rejoin, stop it, move its data directory aside"
		r := hactl{t, []string{"--endpoints", lost[0].grpc}}.run("status")
		if !strings.Contains(strings.Join(strings.Fields(r.stdout), " "), advice) ||
			!strings.Contains(lost[0].node.Tail(), advice) {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	h.fails(1, []string{"a quorum is reachable"}, "recover", "--yes")

	// The former member serves no stale state and passes clients on, but its data can be saved.
	former := hactl{t, []string{"--endpoints", lost[0].grpc}}
	if r := former.run("session", "get", "kept", "--group", "default", "--local", "--timeout", "2s"); r.code != 3 {
		t.Errorf("a stale read from the former member: %v", r)
	}
	hactl{t, []string{"--endpoints", lost[0].grpc + "," + survivor.grpc}}.ok("session", "put", "later", "value")
	former.ok("snapshot", "save", "--local", filepath.Join(t.TempDir(), "former.snap"))
}
