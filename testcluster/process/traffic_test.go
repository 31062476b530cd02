// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/traffic"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// What TestTraffic and TestTraffic_Rollouts do. Without flags they are small; `make test-traffic`
// is the whole.
var (
	trafficStreams     = flag.Int("streams", 20, "clients that always have a stream, for TestTraffic")
	trafficRate        = flag.Int("rate", 50, "short requests a second, for TestTraffic")
	trafficSwitchovers = flag.Int("switchovers", 2, "for TestTraffic")
	trafficFailovers   = flag.Int("failovers", 1, "killed hosts, for TestTraffic")
	trafficResume      = flag.Int("resumed", 1, "killed hosts while gates continue streams, for TestTraffic")
	trafficSpeed       = flag.Float64("speed", 10, "tokens a second of each stream, for TestTraffic")
	trafficTokens      = flag.Int("tokens", 20, "of each stream, for TestTraffic")
	trafficProfile     = flag.String("profile", "lan",
		"timeouts of the nodes, for TestTraffic: wan on a machine that is busy with other things")
	trafficSeed       = flag.Uint64("seed", 1, "of questions and victims, for TestTraffic")
	trafficHotStandby = flag.Bool("hot-standby", false, "turn on fallback and warming, for TestTraffic")
)

// gateConfig is a configuration file with one route. Every prompt is long enough for warming.
func gateConfig(resume string) string {
	if *trafficHotStandby {
		return fmt.Sprintf(
			"gate: {warming: {min_bytes: 1}, routes: [{resume: %q, warm: true, fallback: [standby, local]}]}",
			resume,
		)
	}
	if resume != "" {
		return fmt.Sprintf("gate: {routes: [{resume: %q}]}", resume)
	}
	return ""
}

// summary is the line of JSON at the end.
type summary struct {
	Streams     int               `json:"streams"`
	Rate        int               `json:"rate"`
	Switchovers int               `json:"switchovers"`
	Failovers   int               `json:"failovers"`
	Resumed     int               `json:"resumed_failovers"`
	Seed        uint64            `json:"seed"`
	Lost        int               `json:"lost"`
	NotStarted  int               `json:"failed_without_being_begun"`
	Twice       int               `json:"begun_twice"`
	Unplanned   int               `json:"unplanned_failovers"`
	Phases      []traffic.Figures `json:"phases"`
}

// TestTraffic keeps clients busy at the gates of three real nodes whose model servers know nothing
// of hastate. What is planned must cost none of them anything; of a host that is killed only what
// was at it may be lost, and everybody whose gate lives is told.
func TestTraffic(t *testing.T) {
	r := newRoad(t, "vllm", gateConfig("off")) // no request may then reach two servers
	sum := summary{
		Streams:     *trafficStreams,
		Rate:        *trafficRate,
		Switchovers: *trafficSwitchovers,
		Failovers:   *trafficFailovers,
		Seed:        *trafficSeed,
	}
	r.begin(t, "undisturbed", "llama:1")
	r.flows(t)
	choice := rand.New(rand.NewPCG(*trafficSeed, 0)) //nolint:gosec // to be repeated

	r.load.Phase("switchovers")
	before, late := r.epoch(t), r.late.Load()
	for range *trafficSwitchovers {
		h, _ := r.primary(t, r.hosts[0], 0)
		r.switchover(t, r.but(h)[choice.IntN(2)])
		r.flows(t)
	}
	sum.Unplanned = r.unplanned(t, before, 0)
	stalled := sum.Unplanned > 0 && wait.Stalled(t, r.late, late, "a lease expired during the switchovers")
	if sum.Unplanned > 0 && !stalled {
		t.Errorf("%d leases expired during the switchovers", sum.Unplanned)
	}

	r.load.Phase("killed hosts")
	for range *trafficFailovers {
		r.killPrimary(t)
		r.flows(t)
	}
	phases := r.load.Stop()
	r.report(t, &sum, phases)

	for i := range phases {
		p := &phases[i]
		switch {
		case p.Sum(traffic.Wrong) > 0:
			t.Errorf("%s: %d got a wrong answer", p.Name, p.Sum(traffic.Wrong))
		case p.Name != "killed hosts" && stalled:
		case p.Name != "killed hosts" && p.Lost() > 0:
			t.Errorf("%s: %d requests were lost", p.Name, p.Lost())
		case p.Sum(traffic.Cut)+p.Sum(traffic.Wrong)+p.Sum(traffic.Refused) > 0:
			t.Errorf("%s: %d were cut without a word, %d got a wrong answer, %d were refused",
				p.Name, p.Sum(traffic.Cut), p.Sum(traffic.Wrong), p.Sum(traffic.Refused))
		}
	}
	if sum.Twice > 0 && !*trafficHotStandby { // a fallback may repeat a request
		t.Errorf("%d requests were begun twice", sum.Twice)
	}
}

// TestTraffic_Resume: where a gate may continue streams, nobody whose gate lives loses anything
// when a host is killed.
func TestTraffic_Resume(t *testing.T) {
	if *trafficResume == 0 {
		t.Skip("no killed hosts are asked for with -resumed")
	}
	r := newRoad(t, "vllm", gateConfig("same"))
	sum := summary{Streams: *trafficStreams, Rate: *trafficRate, Resumed: *trafficResume, Seed: *trafficSeed}
	r.begin(t, "killed hosts, resumed", "llama:1")
	r.flows(t)
	before, late := r.epoch(t), r.late.Load()
	for range *trafficResume {
		r.killPrimary(t)
		r.flows(t)
	}
	phases := r.load.Stop()
	sum.Unplanned = r.unplanned(t, before, *trafficResume)
	r.report(t, &sum, phases)
	r.wantNoLoss(t, sum, phases, late)
}

// TestTraffic_Rollouts moves a group to another model version under load: first to one that fails
// at the second instance, which has to be taken back, then to one that works. Nobody notices.
func TestTraffic_Rollouts(t *testing.T) {
	r := newRoad(t, "ollama", gateConfig(""))
	h := hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}
	sum := summary{Streams: *trafficStreams, Rate: *trafficRate, Seed: *trafficSeed}
	r.begin(t, "undisturbed", "llama:1", "llama:2")
	r.flows(t)

	r.load.Phase("rollout taken back")
	before, late := r.epoch(t), r.late.Load()
	primary, _ := r.primary(t, r.hosts[0], 0)
	second := r.but(primary)[1]
	r.inject(t, second, object{"broken": "llama:2"})
	got := h.run("rollout", "start", "default", "llama:2", "--watch")
	if got.code == 0 || !strings.Contains(got.stderr, second.id) || !strings.Contains(got.stderr, "canary failed") {
		t.Errorf("the rollout was to be taken back, with %s and its canary as the reason: %v", second.id, got)
	}
	t.Logf("hactl rollout start said: %s", strings.TrimSpace(got.stderr))
	r.inject(t, second, object{"broken": ""})
	r.flows(t)

	r.load.Phase("rollout")
	if got = h.run("rollout", "start", "default", "llama:2", "--watch"); got.code != 0 {
		t.Errorf("the rollout has failed: %v", got)
	}
	if now, _ := r.primary(t, r.hosts[0], 0); now == primary {
		t.Errorf("%s is primary still", now.id)
	}
	r.flows(t)
	phases := r.load.Stop()
	sum.Unplanned = r.unplanned(t, before, 0)
	r.report(t, &sum, phases)
	r.wantNoLoss(t, sum, phases, late)
}

// wantNoLoss fails on a wrong answer, and on a lost request or lease unless a stall since late has
// expired a lease.
func (r *road) wantNoLoss(t *testing.T, sum summary, phases []traffic.Phase, late int64) {
	for i := range phases {
		if n := phases[i].Sum(traffic.Wrong); n > 0 {
			t.Errorf("%s: %d got a wrong answer", phases[i].Name, n)
		}
	}
	if sum.Unplanned > 0 && wait.Stalled(t, r.late, late, "a lease expired") {
		return
	}
	if sum.Lost > 0 || sum.Unplanned > 0 {
		t.Errorf("%d requests were lost, and %d leases expired unplanned", sum.Lost, sum.Unplanned)
	}
}

// flows waits until as many streams have ended well as there are clients with one, and the short
// requests of a second: so each event meets clients at work, and not those that still wait because
// of the one before. Where a stream has to be made again as a whole, no client would ever get one
// if its primaries lived for less than that takes.
func (r *road) flows(t *testing.T) {
	t.Helper()
	streams, short := r.load.Answered()
	streams, short = streams+*trafficStreams, short+*trafficRate
	eventually(t, "answers", func() error {
		if a, b := r.load.Answered(); a < streams || b < short {
			return fmt.Errorf("%d streams and %d short answers are missing", max(streams-a, 0), max(short-b, 0))
		}
		return nil
	})
}

// report prints the table and the line, and compares what clients were told with what the model
// servers have begun.
func (r *road) report(t *testing.T, sum *summary, phases []traffic.Phase) {
	t.Helper()
	begun := r.begun(t)
	for _, n := range begun {
		if n > 1 {
			sum.Twice++
		}
	}
	for i := range phases {
		p := &phases[i]
		sum.Lost += p.Lost()
		sum.Phases = append(sum.Phases, p.Figures())
		for _, f := range p.Failures {
			switch {
			case f.Outcome == traffic.Refused && begun[f.ID] > 0:
				t.Errorf("request %s was told that nothing was done, but a model server had begun it: %v", f.ID, f.Err)
			case (f.Outcome == traffic.Failed || f.Outcome == traffic.Told) && begun[f.ID] == 0:
				sum.NotStarted++
			}
		}
		failures(t, p)
	}
	line, err := json.Marshal(sum)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("\n%s%s", traffic.Table(phases), line)
}

// failures shows one failure of each kind.
func failures(t *testing.T, p *traffic.Phase) {
	t.Helper()
	var shown []traffic.Outcome
	for _, f := range p.Failures {
		if !slices.Contains(shown, f.Outcome) {
			shown = append(shown, f.Outcome)
			t.Logf("%s: %v, for example %s at %s, stream %v, after %v: %v",
				p.Name, f.Outcome, f.ID, f.Gate, f.Stream, f.Took, f.Err)
		}
	}
}
