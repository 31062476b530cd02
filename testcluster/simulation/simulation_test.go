// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/memnet"
)

var (
	firstSeed = flag.Uint64("seed", 0, "the first seed")
	seedCount = flag.Uint64("seeds", 0, "the number of seeds, or 0 for a small sample")
	only      = flag.String("situation", "", "run only the seeds whose situation has this in its name")
	variant   = flag.Uint64("variant", 0, "shift each request by up to 20 ms, to see what chance does to the figures")
	logs      = flag.String("logs", "", "a directory for the event log of each seed")
)

func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1) // so that goroutines that are ready at the same moment run in the same order
	debug.SetGCPercent(400)
	m.Run()
}

// inBubble runs a scenario in fake time, with nothing left of earlier runs.
func inBubble(t *testing.T, sc *scenario, open func(*run) access) (r *run) {
	t.Helper()
	memnet.Install()
	vocabulary.tokens = nil
	cryptotest.SetGlobalRandom(t, sc.seed)
	synctest.Test(t, func(*testing.T) { r = execute(sc, open) })
	return r
}

// throughGates runs a scenario in a cluster.
func throughGates(t *testing.T, sc *scenario) *run {
	t.Helper()
	keysFile := filepath.Join(t.TempDir(), "keys")
	sc.writeKeys(keysFile)
	return inBubble(t, sc, func(r *run) access { return openCluster(r, keysFile) })
}

// outcome is what became of a seed.
type outcome struct {
	gated *run
	twin  *run
}

// simulate runs a seed through gates, and directly.
func simulate(t *testing.T, seed uint64) outcome {
	t.Helper()
	sc := draw(seed)
	o := outcome{gated: throughGates(t, sc), twin: inBubble(t, sc.withoutSpares(), openDirect)}
	o.twin.violations = nil // it is not on trial
	if *logs != "" {
		must(os.MkdirAll(*logs, 0o700))
		must(os.WriteFile(logFile(*logs, seed), []byte(o.eventLog()), 0o600))
	}
	return o
}

func logFile(dir string, seed uint64) string { return filepath.Join(dir, fmt.Sprint(seed, ".log")) }

func (o outcome) eventLog() string {
	card := scorecard{}
	card.add(o.gated.situation, o.gated.samples(), o.twin.samples())
	return fmt.Sprintf(
		"%v\n%s\nThrough gates:\n%s\nDirectly:\n%s",
		o.gated.scenario,
		card.format(classes),
		o.gated.eventLog(),
		o.twin.eventLog(),
	)
}

// seedsToRun returns those of the flags.
func seedsToRun() (seeds []uint64) {
	if *seedCount == 0 {
		return sampleSeeds
	}
	for i := range *seedCount {
		if seed := *firstSeed + i; strings.Contains(draw(seed).situation.name, *only) {
			seeds = append(seeds, seed)
		}
	}
	return seeds
}

// sampleSeeds have ordinary traffic, a crash, a hung engine, a lost host and a spare.
var sampleSeeds = []uint64{0, 15, 19, 24, 35}

// TestSimulation fails for each invariant that a seed breaks.
func TestSimulation(t *testing.T) {
	if len(seedsToRun()) == 0 {
		t.Fatalf("none of these seeds has the situation %q: choose one of %q", *only, situationNames())
	}
	card := scorecard{}
	for _, seed := range seedsToRun() {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			o := simulate(t, seed)
			card.add(o.gated.situation, o.gated.samples(), o.twin.samples())
			if len(o.gated.violations) > 0 {
				t.Logf("repeat with: make simulate SEED=%d SEEDS=1 LOGS=bin/simulation\n%v", seed, o.gated.scenario)
			}
			for _, v := range o.gated.violations {
				t.Errorf("%s: %s", v.invariant, o.explain(v))
			}
		})
	}
	t.Logf("the scorecard of these seeds:\n%s", card.format(classes))
}

// explain returns the events that have led to a violation.
func (o outcome) explain(v violation) string {
	if v.job == noJob {
		return fmt.Sprintf("%s\n%s", v.text, o.gated.tell(noJob))
	}
	return fmt.Sprintf("job %d %s\n%s\ndirectly:\n%s", v.job, v.text, o.gated.tell(v.job), o.twin.tell(v.job))
}
