// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var labeledAppend = &pb.AppendRequest{Id: "labeled", Data: []byte("x"), Labels: map[string]string{"user": "ann"}}

// sessionsAt returns a group's sessions through a client that knows only some nodes.
func (u *upgrade) sessionsAt(endpoints ...string) *client.Sessions {
	c, err := client.Dial(client.Options{Endpoints: endpoints, NoDiscovery: true})
	if err != nil {
		u.t.Fatal(err)
	}
	u.t.Cleanup(func() { _ = c.Close() })
	return c.Sessions("mixed")
}

// checkMixedSessionCalls makes the calls that the last release lacks. Its node must refuse each one,
// or lead to the right result.
func (u *upgrade) checkMixedSessionCalls(old *host) {
	t := u.t
	ctx := within(t)
	onlyOld := u.sessionsAt(old.grpc)
	all := u.sessionsAt(append([]string{old.grpc}, u.endpoints()...)...)
	ann := labeledAppend.GetLabels()
	for id, labels := range map[string]map[string]string{"a/1": ann, "a/2": nil, "b": nil} {
		session := &pb.Session{Id: id, Value: []byte("hello"), Labels: labels}
		if _, err := all.Put(ctx, &pb.PutRequest{Session: session}); err != nil {
			t.Fatal(err)
		}
	}

	for s, err := range onlyOld.Find(ctx, ann, client.ListOptions{}) {
		if err == nil || !strings.Contains(err.Error(), "upgrade the nodes") {
			t.Errorf("a list by label at the old node: %v, %v", s, err)
		}
	}
	for _, sessions := range []*client.Sessions{onlyOld, all} {
		_, err := sessions.Append(ctx, labeledAppend)
		if _, missing := all.Get(
			ctx,
			labeledAppend.GetId(),
			0,
		); err == nil ||
			!errors.Is(missing, hastate.ErrNotFound) {
			t.Errorf("an append with labels at level 4: %v, and then %v", err, missing)
		}
	}
	if s, err := onlyOld.GetFrom(ctx, "b", 3, pb.ReadLevel_READ_LEVEL_UNSPECIFIED); string(s.GetValue()) != "lo" {
		t.Errorf("a get from an offset: %v, %v", s, err)
	}
	checkKeysOnly(ctx, u, onlyOld)

	count, err := all.Count(ctx, client.CountOptions{Labels: ann})
	if err != nil || count.GetSessions() != 1 {
		t.Errorf("counted %v: %v", count, err)
	}
	if deleted, err := all.DeletePrefix(ctx, "a/"); err != nil || deleted != 2 {
		t.Errorf("deleted %d: %v", deleted, err)
	}
}

func checkKeysOnly(ctx context.Context, u *upgrade, sessions *client.Sessions) {
	err := sessions.WatchWith(ctx, client.WatchOptions{KeysOnly: true}, func(change client.SessionChange) error {
		switch {
		case change.Event == nil:
			return nil
		case len(change.Event.GetSession().GetValue()) > 0:
			return fmt.Errorf("got %v", change.Event)
		}
		return io.EOF
	})
	if !errors.Is(err, io.EOF) {
		u.t.Errorf("a watch of keys: %v", err)
	}
}

// raiseToHighest ends an upgrade. The last release then refuses the data.
func (u *upgrade) raiseToHighest() {
	h := u.hosts[0]
	awaitStatus(u.t, "run 'hactl cluster upgrade'", h)
	u.newHactl(h, 1, "requires feature level 5", "group", "set", "default", "--session-quota", "1GiB")
	u.newHactl(h, 0, "from 4 to 5", "cluster", "upgrade", "--yes")
	awaitStatus(u.t, levelLine(feature.Highest), u.hosts...)
	u.newHactl(h, 0, "1073741824", "group", "set", "default", "--session-quota", "1GiB")
	if _, err := u.sessionsAt(h.grpc).Append(within(u.t), labeledAppend); err != nil {
		u.t.Error(err)
	}
	u.newHactl(h, 0, "mixed", "group", "list") // it has only sessions

	send(u.t, h.node, syscall.SIGTERM)
	ended(u.t, h.node)
	r := runProgram(u.t, nil, filepath.Join(u.release, "hanode"),
		"run", "--node-id", h.id, "--data-dir", h.dir, "--listen", h.grpc, "--http-listen", addresses(u.t, 1)[0])
	if r.code == 0 || !strings.Contains(r.stderr, "feature level 5") {
		u.t.Errorf("the last release on data at level 5: %v", r)
	}
	u.startNode(h)
	u.awaitCaughtUp(h)
}
