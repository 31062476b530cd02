// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// disaster is a cluster with gates that is lost and restored.
type disaster struct {
	*cluster
	gates map[string]string   // addresses by node ID
	base  map[string][]string // arguments by node ID, without those for the restore
	// epoch and revision are the highest that a lost cluster has given out.
	epoch, revision uint64
}

func TestRestoreFrom_Directory(t *testing.T) {
	t.Parallel()
	// Running nodes create a missing directory again. They cannot do so through a dangling link.
	volume := t.TempDir()
	dir := filepath.Join(t.TempDir(), "backups")
	if err := os.Symlink(volume, dir); err != nil {
		t.Fatal(err)
	}
	rename := func(from, to string) func() {
		return func() {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
	}
	testRestoreFrom(t, dir, nil, rename(volume, volume+".unmounted"), rename(volume+".unmounted", volume))
}

func TestRestoreFrom_MinIO(t *testing.T) {
	m := startMinIO(t)
	t.Parallel()
	testRestoreFrom(t, m.location("restore"), m.flags(), m.stop, m.start)
}

func testRestoreFrom(t *testing.T, location string, storeFlags []string, storeDown, storeUp func()) {
	t.Helper()
	recipient, key := newAgeKey(t)
	d := &disaster{gates: map[string]string{}, base: map[string][]string{}}
	d.cluster = newCluster(t, options{models: true, nodeArgs: func(id string) []string {
		d.gates[id] = addresses(t, 1)[0]
		return slices.Concat(storeFlags, []string{
			"--gate-listen", d.gates[id], "--gate-fallback", "local", "--backup-to", location, "--backup-recipients",
			recipient,
		})
	}})
	for _, h := range d.hosts {
		d.base[h.id] = h.nodeArgs
	}
	for i := range 20 {
		d.must("session", "put", fmt.Sprint("s", i), fmt.Sprint("value ", i), "--group", "notes")
	}
	d.must("model", "register", "llama:v1", "--digest", "sha256:"+strings.Repeat("a", 64))
	d.must("group", "set", "default", "--max-failovers", "77", "--drain", "3s")
	want := d.contents()
	d.must("backup", "now")
	for _, h := range d.hosts { // so that no later backup is taken
		d.base[h.id] = slices.Clone(h.nodeArgs[:len(h.nodeArgs)-4])
	}
	storeDown()
	restore := []string{"--restore-from", location, "--backup-identity-file", key}

	d.loseAll()
	served := d.probeGates()
	d.start(restore, d.hosts[1:]...)
	d.start(nil, d.hosts[0])
	d.waiting("set it on n1 too")
	kill(t, d.hosts[0].node)
	d.start(restore, d.hosts[0])
	d.waiting("cannot restore")
	storeUp()
	d.restored(want, served)

	// The same backup again, after the restored cluster has served.
	d.loseAll()
	served = d.probeGates()
	d.start(restore, d.hosts...)
	d.restored(want, served)

	// With the flag still set, neither a restart nor a replaced host restores or needs the store.
	storeDown()
	d.must("session", "put", "s0", "after the restore", "--group", "notes")
	want = d.contents()
	kill(t, d.hosts[0].node, d.hosts[1].node, d.hosts[2].node)
	d.start(restore, d.hosts[1:]...)
	d.leader(d.hosts[0])
	eventually(t, "n1 is removed", func() error { return d.try("member", "remove", "n1", "--yes").err() })
	d.hosts[0].dir = t.TempDir()
	d.start(restore, d.hosts[0])
	d.leader()
	if got := d.contents(); got != want {
		t.Errorf("after a restart:\n%s\nwant:\n%s", got, want)
	}
}

func (r result) err() error {
	if r.code != 0 {
		return fmt.Errorf("%v", r)
	}
	return nil
}

func (d *disaster) try(args ...string) result {
	return runProgram(d.t, nil, hactlPath, append(args, "--endpoints", strings.Join(d.endpoints(), ","))...)
}

func (d *disaster) must(args ...string) string {
	d.t.Helper()
	r := d.try(args...)
	if r.code != 0 {
		d.t.Fatal(r)
	}
	return r.stdout
}

func (d *disaster) start(args []string, hosts ...*host) {
	for _, h := range hosts {
		h.nodeArgs = slices.Concat(d.base[h.id], args)
		d.startNode(h)
	}
}

// group reads the default group.
func (d *disaster) group() (g *pb.Group) {
	eventually(d.t, "the group", func() error {
		reply, err := pb.NewGroupServiceClient(d.leader().conn).GetGroup(within(d.t), &pb.GetGroupRequest{
			Group: "default",
		})
		g = reply.GetGroup()
		return err
	})
	return g
}

// contents are the sessions, models and policy.
func (d *disaster) contents() string {
	text := d.must("model", "list") + d.group().GetPolicy().String()
	for i := range 20 {
		text += "\n" + d.must("session", "get", fmt.Sprint("s", i), "--group", "notes", "--value")
	}
	return text
}

// loseAll lets the cluster run on to a new epoch, then kills all nodes and deletes their data.
func (d *disaster) loseAll() {
	h, epoch := d.serving(0)
	d.ready(3)
	d.must("failover", "--from", h.id, "--yes")
	d.serving(epoch)
	g := d.group()
	d.epoch, d.revision = g.GetEpoch(), g.GetRevision()
	for _, h := range d.hosts {
		kill(d.t, h.node)
	}
	for _, h := range d.hosts {
		if err := os.RemoveAll(h.dir); err != nil {
			d.t.Fatal(err)
		}
	}
	// A client stays bound to its cluster.
	next, err := client.Dial(client.Options{Endpoints: d.endpoints()})
	if err != nil {
		d.t.Fatal(err)
	}
	_ = d.client.Close() // its cluster is gone
	d.client = next
	d.launched.Client = next
}

// waiting checks that every node gives a reason and serves nothing.
func (d *disaster) waiting(reason string) {
	d.t.Helper()
	for _, h := range d.hosts {
		eventually(d.t, h.id+" says why it waits", func() error {
			if p, err := h.probe(d.t.Context(), "/readyz"); err != nil || p.OK || !strings.Contains(p.Reason, reason) {
				return fmt.Errorf("%+v, %w", p, err)
			}
			return nil
		})
		eventually(d.t, h.id+" refuses a local read", func() error {
			_, err := pb.NewGroupServiceClient(h.conn).ListGroups(within(d.t), &pb.ListGroupsRequest{
				Level: pb.ReadLevel_READ_LEVEL_LOCAL,
			})
			if err == nil {
				d.t.Fatalf("%s served its empty state", h.id)
			}
			if status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "has no state yet") {
				return err
			}
			return nil
		})
	}
	if r := d.try("status"); r.code == 0 || !strings.Contains(r.stdout+r.stderr, reason) {
		d.t.Errorf("want %q: %v", reason, r)
	}
}

// probeGates sends requests to each gate until it has served one, which must have a new epoch.
// The result waits for that.
func (d *disaster) probeGates() (wait func()) {
	ctx, cancel := context.WithTimeout(d.t.Context(), 3*patience)
	var probers sync.WaitGroup
	d.t.Cleanup(func() {
		cancel()
		probers.Wait()
	})
	lost := d.epoch
	for id, gate := range d.gates {
		probers.Go(func() {
			for retry.Sleep(ctx, 10*time.Millisecond) == nil {
				resp, err := post(ctx, "http://"+gate+"/v1/chat/completions", object{
					"messages":   []object{{"role": "user", "content": "hello"}},
					"max_tokens": 1,
				})
				if err != nil {
					continue
				}
				_ = resp.Body.Close()
				if resp.StatusCode != http.StatusOK && resp.Header.Get("X-HA-Fallback") == "" {
					continue
				}
				if epoch, _ := strconv.ParseUint(resp.Header.Get("X-HA-Epoch"), 10, 64); epoch <= lost {
					d.t.Errorf("the gate of %s served under epoch %d, the lost cluster had %d: %v",
						id, epoch, lost, resp.Header)
				}
				return
			}
			d.t.Errorf("the gate of %s served nothing", id)
		})
	}
	return probers.Wait
}

func (d *disaster) restored(want string, served func()) {
	d.t.Helper()
	if g := d.group(); g.GetEpoch() <= d.epoch || g.GetRevision() <= d.revision {
		d.t.Errorf("epoch %d and revision %d, the lost cluster had %d and %d",
			g.GetEpoch(), g.GetRevision(), d.epoch, d.revision)
	}
	served()
	if got := d.contents(); got != want {
		d.t.Errorf("restored:\n%s\nwant:\n%s", got, want)
	}
}
