// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// upgrade is a cluster that started on the release, with the release's hactl and client.
type upgrade struct {
	*cluster
	release string            // directory of the released programs
	gates   map[string]string // addresses by node ID
	acks    lockedBuffer      // output of the old client
	writer  *proc.Process
}

// TestUpgrade replaces the nodes of a loaded cluster one at a time. In each mix of versions,
// every node takes a turn as the leader and as the primary, every gate must answer, and a
// failover must succeed. The first new node has the old leader raise the feature level.
func TestUpgrade(t *testing.T) {
	u := startUpgrade(t)
	u.takeOver(u.hosts[2])
	u.awaitWrites()
	completion := u.complete(u.hosts[0])
	for i, h := range u.hosts {
		u.awaitVersions(len(u.hosts) - i)
		send(t, h.node, syscall.SIGTERM)
		if code := ended(t, h.node); code != 0 {
			t.Fatalf("%s exited with code %d", h.id, code)
		}
		u.awaitWrites() // which the stopped node has to catch up on
		h.program = hanodePath
		u.startNode(h)
		u.awaitVersions(len(u.hosts) - i - 1)
		awaitStatus(t, levelLine(feature.Baseline), u.hosts...)
		u.awaitCodes()
		for _, next := range u.hosts {
			u.takeOver(next)
			u.awaitWrites()
			for _, via := range u.hosts {
				if got := u.complete(via); got != completion {
					t.Errorf("%d nodes upgraded, primary %s, gate %s: got %q, want %q",
						i+1, next.id, via.id, got, completion)
				}
			}
		}
		u.failOver(h)
	}
	u.checkWrites()
	u.checkOldHactl()
}

// startUpgrade starts a loaded cluster of the last release. That has raised itself from feature level 1
// to 4, and no further. It calls t.Parallel.
func startUpgrade(t *testing.T, nodeArgs ...string) *upgrade {
	u := &upgrade{release: buildRelease(t, lastRelease), gates: map[string]string{}}
	t.Parallel() // after the build, which would starve the clusters of other tests
	u.cluster = newCluster(t, options{
		models:  true,
		program: filepath.Join(u.release, "hanode"),
		dirs:    level1Dirs(t),
		nodeArgs: func(id string) []string {
			u.gates[id] = addresses(t, 1)[0]
			return append([]string{"--gate-listen", u.gates[id]}, nodeArgs...)
		},
	})
	awaitStatus(t, levelLine(feature.Level4), u.hosts...)
	u.oldHactl("group", "set", "default", "--max-failovers", "0")
	u.writer = start(t, proc.Spec{
		Name:   "old client",
		Path:   filepath.Join(u.release, "oldclient"),
		Args:   u.endpoints(),
		Output: &u.acks,
	})
	return u
}

// levelLine begins the status line of a cluster at a level.
func levelLine(level uint32) string { return fmt.Sprintf("feature level: %d (supported: ", level) }

// awaitStatus waits until the status of each host contains a text.
func awaitStatus(t *testing.T, want string, hosts ...*host) {
	t.Helper()
	for _, h := range hosts {
		eventually(t, fmt.Sprintf("%q in the status of %s", want, h.id), func() error {
			r := runProgram(t, nil, hactlPath, "status", "--endpoints", h.grpc)
			if r.code != 0 || !strings.Contains(r.stdout, want) {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
	}
}

// awaitCodes waits until every node has written its instance's record with a code.
func (u *upgrade) awaitCodes() {
	eventually(u.t, "a code in every record", func() error {
		s, err := u.hosts[0].status(u.t.Context())
		if err != nil {
			return err
		}
		if slices.ContainsFunc(s.GetInstances(), func(in *pb.Instance) bool { return in.Code == nil }) {
			return fmt.Errorf("the records are %v", s.GetInstances())
		}
		return nil
	})
}

func (u *upgrade) runOldHactl(args ...string) result {
	return runProgram(u.t, nil, filepath.Join(u.release, "hactl"),
		append(args, "--endpoints", strings.Join(u.endpoints(), ","))...)
}

// oldHactl returns the output of a command that must succeed.
func (u *upgrade) oldHactl(args ...string) string {
	r := u.runOldHactl(args...)
	if r.code != 0 {
		u.t.Fatal(r)
	}
	return r.stdout
}

// awaitVersions waits until every node is reachable and ready, and old of them run the release.
func (u *upgrade) awaitVersions(old int) {
	u.leader()
	eventually(u.t, fmt.Sprintf("%d nodes on the release", old), func() error {
		r := u.runOldHactl("member", "list", "-o", "json")
		versions := gjson.Get(r.stdout, "members.#(reachable==true)#.version")
		if len(versions.Array()) != len(u.hosts) || strings.Count(versions.Raw, `"`+lastRelease.version+`"`) != old {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	u.ready(len(u.hosts))
}

// takeOver makes h the leader and the primary. A node that has just restarted may be refused at
// first, so the commands are retried.
func (u *upgrade) takeOver(h *host) {
	eventually(u.t, h.id+" as the leader and the primary", func() error {
		if u.leader() != h {
			return fmt.Errorf("%v", u.runOldHactl("leader", "transfer", "--to", h.id))
		}
		if primary, _ := u.serving(0); primary != h {
			return fmt.Errorf("%v", u.runOldHactl("switchover", "--to", h.id))
		}
		return nil
	})
}

// failOver kills the primary's model server while h leads. A failover writes other log records
// than a switchover, and the nodes on the release must apply them too.
func (u *upgrade) failOver(h *host) {
	u.takeOver(h)
	_, epoch := u.serving(0)
	kill(u.t, h.model)
	u.serving(epoch)
	u.startModel(h)
	u.awaitWrites()
	u.ready(len(u.hosts))
}

// awaitWrites waits until the old client has made progress.
func (u *upgrade) awaitWrites() {
	want := strings.Count(u.acks.String(), "\n") + 200
	eventually(u.t, "writes of the old client", func() error {
		if !u.writer.Running() {
			u.t.Fatalf("the old client exited:\n%s", u.writer.Tail())
		}
		if got := strings.Count(u.acks.String(), "\n"); got < want {
			return fmt.Errorf("%d of %d acknowledged", got, want)
		}
		return nil
	})
}

// complete returns the text of a plain and of a streamed completion through the gate of h. The
// requests are not retried.
func (u *upgrade) complete(h *host) string {
	var text strings.Builder
	for _, stream := range []bool{false, true} {
		resp, err := post(within(u.t), "http://"+u.gates[h.id]+"/v1/chat/completions",
			object{
				"messages":   []object{{"role": "user", "content": "hello"}},
				"max_tokens": 8,
				"seed":       1,
				"stream":     stream,
			})
		if err != nil {
			u.t.Fatalf("gate of %s: %v", h.id, err)
		}
		body, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		before := text.Len()
		for event := range strings.SplitSeq(string(body), "data: ") {
			text.WriteString(gjson.Get(event, "choices.0.message.content").String() +
				gjson.Get(event, "choices.0.delta.content").String())
		}
		if err != nil || text.Len() == before || stream && !strings.HasSuffix(string(body), "data: [DONE]\n\n") {
			u.t.Fatalf("gate of %s: incomplete response %q: %v", h.id, body, err)
		}
	}
	return text.String()
}

// checkWrites stops the old client, and checks that each node's own copy holds exactly the
// acknowledged appends.
func (u *upgrade) checkWrites() {
	send(u.t, u.writer, syscall.SIGTERM)
	if code := ended(u.t, u.writer); code != 0 {
		u.t.Fatalf("the old client exited with code %d:\n%s", code, u.writer.Tail())
	}
	want, appends := map[string]string{}, 0
	for line := range strings.Lines(u.acks.String()) {
		var id, data string
		var offset int
		if _, err := fmt.Sscan(line, &id, &offset, &data); err != nil || offset != len(want[id]) {
			u.t.Fatalf("unexpected output of the old client: %q", line)
		}
		want[id] += data
		appends++
	}
	for _, h := range u.hosts {
		c, err := client.Dial(client.Options{Endpoints: []string{h.grpc}, NoDiscovery: true})
		if err != nil {
			u.t.Fatal(err)
		}
		eventually(u.t, "the acknowledged writes on "+h.id, func() error {
			for id, value := range want {
				s, err := c.Sessions("load").Get(u.t.Context(), id, pb.ReadLevel_READ_LEVEL_LOCAL)
				if err != nil {
					return err
				}
				if string(s.GetValue()) != value {
					return fmt.Errorf("session %s holds %q, want %q", id, s.GetValue(), value)
				}
			}
			return nil
		})
		if err := c.Close(); err != nil {
			u.t.Error(err)
		}
	}
	u.t.Logf("%d acknowledged appends to %d sessions are on every node", appends, len(want))
}

// checkOldHactl runs the released hactl against the upgraded cluster.
func (u *upgrade) checkOldHactl() {
	archive := filepath.Join(u.t.TempDir(), "state.hasnap")
	for _, step := range []struct{ command, want string }{
		{"status", "n3"},
		{"primary -o json", "GROUP_PHASE_SERVING"},
		{"watch --count 1", "default"},
		{"history", "switchover"},
		{"group pause default --reason upgrade", "default"},
		{"group show default", "upgrade"},
		{"group resume default", "default"},
		{"model register llama:v1 --digest sha256:" + strings.Repeat("1", 64), "llama"},
		{"model list", "v1"},
		{"session put key before", "key"},
		{"snapshot save " + archive, "bytes"},
		{"snapshot inspect " + archive, "REVISION"},
		{"session put key after", "key"},
		{"snapshot restore --yes " + archive, "restored"},
		{"session get key --value", "before"},
		{"group set spare --drain 1s --yes", "spare"},
		{"group delete spare --yes", "spare"},
	} {
		if out := u.oldHactl(strings.Fields(step.command)...); !strings.Contains(out, step.want) {
			u.t.Errorf("hactl %s: no %q in:\n%s", step.command, step.want, out)
		}
	}
	if r := u.runOldHactl("session", "get", "missing"); r.code != 1 || !strings.Contains(r.stderr, "check the name") {
		u.t.Errorf("want a not-found error: %v", r)
	}
}

// lockedBuffer collects the output of a running process.
type lockedBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
