// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/state/feature"
)

// TestOlderRelease_IsRefused tries each way to mix this version with one that it cannot run beside.
func TestOlderRelease_IsRefused(t *testing.T) {
	old := filepath.Join(buildRelease(t, olderRelease), "hanode")
	last := filepath.Join(buildRelease(t, lastRelease), "hanode")
	t.Parallel() // after the build, which would starve the clusters of other tests
	r := startReloadableWith(t, options{program: old}, "")
	n1, n2, n3 := r.hosts[0], r.hosts[1], r.hosts[2]
	stop := func(hosts ...*host) {
		for _, h := range hosts {
			send(t, h.node, syscall.SIGTERM)
			ended(t, h.node)
		}
	}
	startWith := func(binary string, hosts ...*host) {
		r.install(t, binary)
		for _, h := range hosts {
			r.startNode(h)
		}
	}

	// A reload is refused, and the old process goes on.
	stopLoad := r.load(t, 2)
	r.install(t, hanodePath)
	reloadNode(t, n1, feature.ErrOlderPeer.Error())
	stopLoad()

	// A node of the last release goes on too, with its roles and its server.
	r.install(t, last)
	reloadNode(t, n1, "")
	r.waitWhole(t, 0)
	running := reloadedFrom(last)
	r.install(t, hanodePath)
	reloadNode(t, n1, feature.RefuseOlder("node n2").Error())
	if now := reloadedFrom(last); len(running) == 0 || !slices.Equal(now, running) {
		t.Errorf("the refused reload has replaced the processes %v with %v", running, now)
	}

	// A node does not start among older members, and can go back.
	stop(n1)
	before := contentOf(t, n1.dir, "state.db")
	startWith(hanodePath, n1)
	wantRefused(t, n1.node)
	if contentOf(t, n1.dir, "state.db") != before {
		t.Error("the refused node has changed its state")
	}
	startWith(old, n1)
	r.waitWhole(t, 0)

	// After a full stop, the data opens. An older member that comes back is suspended, and does not
	// keep another from restarting.
	stop(r.hosts...)
	startWith(hanodePath, n1, n2)
	awaitStatus(t, "stays at feature level 4, because node n3 is older", n1, n2)
	eventually(t, "the new version in the record of n1", func() error {
		logs := n1.node.Tail() + n2.node.Tail()
		if !regexp.MustCompile(`changed its version.* peer=n1`).MatchString(logs) {
			return fmt.Errorf("the logs are:\n%s", logs)
		}
		// After a linearizable read, n1 has applied that record.
		if read := runProgram(t, nil, hactlPath, "session", "list", "--endpoints", n1.grpc); read.code != 0 {
			return fmt.Errorf("%v", read)
		}
		return nil
	})
	startWith(old, n3)
	awaitStatus(t, feature.RefuseOlder("node n3").Error(), n1, n2)
	eventually(t, "the suspension of n3", func() error {
		if !strings.Contains(n3.node.Tail(), feature.ErrOlderPeer.Error()) {
			return fmt.Errorf("its log is:\n%s", n3.node.Tail())
		}
		return nil
	})
	stop(n1)
	startWith(hanodePath, n1)
	awaitStatus(t, "feature level: 4 (supported: n1=5, n2=5, n3=4)", n1)
	stop(n3)
	startWith(hanodePath, n3)
	awaitStatus(t, levelLine(feature.Baseline), r.hosts...)
	r.waitWhole(t, 0)

	// An older node cannot join, and a reload cannot go back to one.
	at := addresses(t, 2)
	wantRefused(t, start(t, proc.Spec{Name: "old joiner", Path: old, Args: []string{
		"run", "--node-id", "n4", "--data-dir", t.TempDir(), "--listen", at[0], "--http-listen", at[1],
		"--join", n1.grpc,
	}}))
	r.install(t, old)
	reloadNode(t, n1, "feature level 5")
}

func wantRefused(t *testing.T, node *proc.Process) {
	t.Helper()
	if code := ended(t, node); code == 0 || !strings.Contains(node.Tail(), feature.ErrOlderPeer.Error()) {
		t.Fatalf("%s exited with code %d:\n%s", node.Spec.Name, code, node.Tail())
	}
}
