// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/testutil/traffic"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// road is a cluster with gates, and clients on their way through them.
type road struct {
	*servers
	// gates and journals are the address of the gate and the file of begun requests, by node.
	gates, journals map[string]string
	load            *traffic.Load
}

// newRoad starts three nodes that start fake engines of a preset, with versions 1 and 2 of a model.
// config is more of their configuration file.
func newRoad(t *testing.T, preset, config string) *road {
	t.Helper()
	r := &road{
		servers:  &servers{preset: preset, engines: map[string]engine{}, late: wait.Stalls(t)},
		gates:    map[string]string{},
		journals: map[string]string{},
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "hanode.yaml")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	model := ""
	if preset == "ollama" {
		// Without it the first primary is promoted with no model, and reports whichever a client
		// loads.
		model = "llama:1"
	}
	r.cluster = newCluster(t, options{profile: *trafficProfile, nodeArgs: func(id string) []string {
		at := addresses(t, 3)
		r.engines[id] = engine{api: at[0], control: at[1]}
		r.gates[id], r.journals[id] = at[2], filepath.Join(dir, id+".begun")
		return []string{
			"--config", file, "--gate-listen", at[2], "--log-level", "warn", "--instance-model=" + model,
			"--instance-kind", preset, "--instance-target", "http://" + at[0], "--instance-address", at[0],
			"--instance-interval", "250ms",
			"--", enginePath, "-dialect", preset, "-http", at[0], "-control", at[1], "-models", "llama:1,llama:2",
			"-journal", r.journals[id],
			"-slots", "4096", "-queue", "60000", "-prefill-per-token", "0", "-tokens-per-second",
			fmt.Sprint(*trafficSpeed), "-hurry", "20",
		}
	}})
	h := hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}
	h.ok("group", "set", "--max-failovers", "0") // so many in a row are held up otherwise
	if preset == "ollama" {                      // it shows digests, and has no model in memory at first
		for _, version := range []string{"llama:1", "llama:2"} {
			h.ok("model", "register", version, "--digest", "sha256:"+fake.Digest(version))
		}
		h.ok("group", "set", "--model", "llama:1")
	}
	r.ready(len(r.hosts))
	r.serving(0)
	return r
}

// questions ask versions of the model, as a chat and as text.
func questions(versions []string, n, tokens int, stream bool) []traffic.Question {
	var all []traffic.Question
	for i := range n {
		model := versions[i%len(versions)]
		prompt := fmt.Sprintf("Question %d of %d: what does the engine answer?", i, n)
		body := object{"model": model, "max_tokens": tokens, "temperature": 0, "stream": stream}
		q := traffic.Question{Path: "/v1/completions", Stream: stream}
		before := prompt
		if i/len(versions)%2 == 0 {
			body["messages"] = []object{{"role": "user", "content": prompt}}
			q.Path, before = "/v1/chat/completions", "<|user|>"+prompt+"<|end|><|assistant|>"
		} else {
			body["prompt"] = prompt
		}
		q.Body, _ = json.Marshal(body) // strings and numbers can always be written
		q.Text = fake.Text(model, before, tokens)
		all = append(all, q)
	}
	return all
}

// begin waits until each gate answers right, and sends the clients.
func (r *road) begin(t *testing.T, phase string, versions ...string) {
	t.Helper()
	cfg := traffic.Config{
		Streams: *trafficStreams, Rate: *trafficRate, Seed: *trafficSeed,
		Long: questions(versions, 64, *trafficTokens, true), Short: questions(versions, 16, 2, false),
	}
	for _, h := range r.hosts {
		cfg.Gates = append(cfg.Gates, r.gates[h.id])
	}
	eventually(t, "right answers through each gate", func() error { return traffic.Once(within(t), cfg) })
	r.load = traffic.Start(t.Context(), cfg, phase)
	t.Cleanup(func() { r.load.Stop() })
}

// epoch is that of the primary.
func (r *road) epoch(t *testing.T) uint64 {
	t.Helper()
	_, epoch := r.primary(t, r.hosts[0], 0)
	return epoch
}

// switchover moves the primary as a person would, once its successor is ready.
func (r *road) switchover(t *testing.T, to *host) {
	t.Helper()
	r.standby(t, to)
	hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}.ok("switchover", "--to", to.id, "--reason",
		"traffic")
}

// standby waits until the instance of a host could take over.
func (r *road) standby(t *testing.T, h *host) {
	t.Helper()
	eventually(t, h.id+" to be a ready standby", func() error {
		p, err := h.probe(t.Context(), "/standby")
		if err == nil && !p.OK {
			err = errors.New(p.Reason)
		}
		return err
	})
}

// killPrimary kills the host of the primary, its gate and its model server with it, waits for the
// next primary, and brings the host back.
func (r *road) killPrimary(t *testing.T) {
	t.Helper()
	h, epoch := r.primary(t, r.hosts[0], 0)
	others := r.but(h)
	for _, o := range others {
		r.standby(t, o)
	}
	r.load.Lose(r.gates[h.id])
	begun := time.Now()
	kill(t, h.node)
	next, _ := r.primary(t, others[0], epoch)
	t.Logf("%s was killed, %s serves after %v", h.id, next.id, time.Since(begun).Round(time.Millisecond))
	r.startNode(h)
	r.standby(t, h)
	r.load.Back(r.gates[h.id])
}

// unplanned counts the primaries after an epoch that nobody has asked for, of which some were: on a
// machine that is busy enough a lease is lost without our doing.
func (r *road) unplanned(t *testing.T, after uint64, killed int) int {
	t.Helper()
	reply, err := pb.NewGroupServiceClient(r.hosts[0].conn).History(within(t), &pb.HistoryRequest{})
	if err != nil {
		t.Fatal(err)
	}
	n, why := -killed, ""
	for _, tr := range reply.GetTransitions() {
		if tr.GetEpoch() > after && tr.GetKind() != pb.TransitionKind_TRANSITION_KIND_SWITCHOVER {
			why += fmt.Sprintf("\n%s: %s", tr.GetTo(), tr.GetReason())
			n++
		}
	}
	if n > 0 {
		t.Logf("%d new primaries that nobody has asked for are among these:%s", n, why)
	}
	return max(n, 0)
}

// begun is how often the model servers have begun each request.
func (r *road) begun(t *testing.T) map[string]int {
	t.Helper()
	n := map[string]int{}
	for _, name := range r.journals {
		file, err := os.Open(name)
		if err != nil {
			t.Fatal(err)
		}
		lines := bufio.NewScanner(file)
		for lines.Scan() {
			n[lines.Text()]++
		}
		err = errors.Join(lines.Err(), file.Close())
		if err != nil {
			t.Fatal(err)
		}
	}
	return n
}
