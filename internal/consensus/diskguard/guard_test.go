// SPDX-License-Identifier: Apache-2.0

package diskguard

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const mib = 1 << 20

var (
	ample     = datadir.Space{Free: 900 * mib, State: 50 * mib, Margin: 50 * mib}
	short     = datadir.Space{Free: 120 * mib, State: 50 * mib, Margin: 50 * mib}
	exhausted = datadir.Space{State: 50 * mib, Margin: 50 * mib}
	stuck     = datadir.Space{Free: 60 * mib, State: 20 * mib, Margin: 50 * mib, Stuck: true}
)

// stored has the session "old" of 1,000 bytes, and version "1" of each model.
type stored struct{}

func (stored) StoredBytes(_, id string) int {
	if id == "old" {
		return 1000
	}
	return 0
}

func (stored) Model(_, version string) (*pb.ModelVersion, bool) { return nil, version == "1" }

func batch(ops ...*pb.SessionOp) *pb.Command {
	return &pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: ops}}}
}

func put(group, id string, size int) *pb.SessionOp {
	session := &pb.Session{Group: group, Id: id, Value: make([]byte, size)}
	return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}}
}

func remove(id string) *pb.SessionOp {
	return &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: id}}}
}

func appendTo(id, data string, trim uint64) *pb.SessionOp {
	request := &pb.AppendRequest{Id: id, Data: []byte(data), TrimBefore: trim}
	return &pb.SessionOp{Op: &pb.SessionOp_Append{Append: request}}
}

func register(version string) *pb.Command {
	model := &pb.ModelVersion{Ref: &pb.ModelRef{Name: "m", Version: version}}
	return &pb.Command{Op: &pb.Command_RegisterModel{RegisterModel: &pb.RegisterModel{Model: model}}}
}

// start runs a Guard of the voters a, b and c. Those that are not in disks never respond.
func start(t *testing.T, disks map[string]datadir.Space) *Guard {
	t.Helper()
	g := New(Config{
		Self:   "a",
		Voters: func() []string { return []string{"a", "b", "c"} },
		Measure: func(ctx context.Context, id string) (datadir.Space, error) {
			if space, responds := disks[id]; responds {
				return space, nil
			}
			<-ctx.Done()
			return datadir.Space{}, ctx.Err()
		},
		State:  stored{},
		Logger: slog.New(slog.DiscardHandler),
	})
	var running sync.WaitGroup
	running.Go(func() { _ = g.Run(t.Context()) })
	t.Cleanup(running.Wait)
	pass(t, time.Second)
	return g
}

func pass(t *testing.T, d time.Duration) {
	t.Helper()
	_ = retry.Sleep(t.Context(), d)
	synctest.Wait()
}

func TestAllowedAt(t *testing.T) {
	touch := &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: &pb.TouchRequest{Id: "old"}}}
	for name, c := range map[string]struct {
		cmd             *pb.Command
		short, critical bool
	}{
		"new session":            {cmd: batch(put("", "new", 1))},
		"larger session":         {cmd: batch(put("", "old", 1100))},
		"append":                 {cmd: batch(appendTo("old", "x", 0))},
		"append that creates":    {cmd: batch(appendTo("new", "", 1))},
		"put and missing delete": {cmd: batch(put("", "new", 1), remove("other"))},
		"repeated delete":        {cmd: batch(put("", "new", 1500), remove("old"), remove("old"))},
		"new model version":      {cmd: register("2")},
		"smaller session":        {cmd: batch(put("", "old", 900)), short: true},
		"touch":                  {cmd: batch(touch), short: true},
		"trim":                   {cmd: batch(appendTo("old", "", 5)), short: true},
		"delete":                 {cmd: batch(remove("old"), remove("other")), short: true, critical: true},
		"delete with a marker":   {cmd: batch(remove("old"), put("", "new", 1050)), short: true, critical: true},
		"lock of hactl apply":    {cmd: batch(put(auth.FleetGroup, "lock", 99)), short: true, critical: true},
		"known model version":    {cmd: register("1"), short: true, critical: true},
		"renewal":                {cmd: &pb.Command{Op: &pb.Command_Renew{Renew: &pb.RenewBatch{}}}, short: true, critical: true},
		"audit entry":            {cmd: &pb.Command{Op: &pb.Command_AppendAudit{}}, short: true, critical: true},
	} {
		short := allowedAt(datadir.Short, c.cmd, stored{})
		critical := allowedAt(datadir.Critical, c.cmd, stored{})
		if short != c.short || critical != c.critical {
			t.Errorf("%s: allowed when short: %v, when critical: %v", name, short, critical)
		}
	}
}

func TestGuard_WhichVoterDecides(t *testing.T) {
	type disks = map[string]datadir.Space
	for name, c := range map[string]struct {
		disks     disks
		refusedBy string
	}{
		"all have room":               {disks: disks{"a": ample, "b": ample, "c": ample}},
		"one is short":                {disks: disks{"a": ample, "b": short, "c": ample}, refusedBy: "b"},
		"one was filled":              {disks: disks{"a": ample, "b": exhausted, "c": ample}},
		"two were filled":             {disks: disks{"a": ample, "b": exhausted, "c": exhausted}, refusedBy: "b"},
		"one was filled, one short":   {disks: disks{"a": ample, "b": exhausted, "c": short}, refusedBy: "c"},
		"one cannot catch up":         {disks: disks{"a": ample, "b": stuck, "c": ample}},
		"two cannot catch up":         {disks: disks{"a": ample, "b": stuck, "c": stuck}, refusedBy: "b"},
		"two do not report":           {disks: disks{"a": ample}},
		"two do not report, one full": {disks: disks{"a": short}, refusedBy: "a"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := start(t, c.disks)
				err := g.Admit(batch(put("", "new", 1)), 1)
				if voter, _ := g.Refusing(); voter.ID != c.refusedBy || (err != nil) != (c.refusedBy != "") {
					t.Errorf("refused by %q with %v, want by %q", voter.ID, err, c.refusedBy)
				}
				if limit, ok := errors.AsType[*hastate.LimitError](err); ok && limit.Actual <= limit.Maximum {
					t.Errorf("the error contradicts itself: %v", err)
				}
			})
		})
	}
}

func TestGuard_WritesWaitForMeasurement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, map[string]datadir.Space{"a": ample, "b": ample})
		admitted := int64(0)
		for ; !g.Waiting() && admitted < ample.Free; admitted += mib {
			if err := g.Admit(batch(put("", "new", 1)), mib); err != nil {
				t.Fatal(err)
			}
		}
		if room := ample.MaxState() - ample.State; admitted > room/2 {
			t.Errorf("%d bytes were admitted without a measurement, of %d that fit", admitted, room)
		}
		pass(t, measureTimeout+minPause)
		if g.Waiting() {
			t.Error("writes still wait, because a voter does not respond")
		}
	})
}

func TestGuard_RemembersRefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disks := map[string]datadir.Space{"a": ample, "b": short, "c": ample}
		g := start(t, disks)
		if g.Admit(batch(put("", "new", 1)), 1) == nil {
			t.Fatal("the write was admitted")
		}
		low := *g.verdict.Load()
		low.level = datadir.Low
		g.verdict.Store(&low)
		if voter, refused := g.Refused(); !refused || voter.ID != "b" {
			t.Errorf("with a little space again: voter %q, refused: %v", voter.ID, refused)
		}
		pass(t, rememberFor+time.Second)
		if _, refused := g.Refused(); refused {
			t.Error("an old refusal is still reported")
		}
	})
}

func TestGuard_CheckRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := start(t, map[string]datadir.Space{"a": ample, "b": short, "c": ample})
		if err := g.CheckRestore(10 * mib); err != nil {
			t.Errorf("a small backup: %v", err)
		}
		err := g.CheckRestore(40 * mib)
		if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "voter b") {
			t.Errorf("a backup that b has no room for: %v", err)
		}
	})
}
