// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"
)

var seeded = flag.Bool("seeded", false, "run the tests that need the runtime of testcluster/simulation/seeded")

// needSeededRuntime skips a test unless it was asked for, and fails it if its seeds would not repeat.
func needSeededRuntime(t *testing.T) {
	t.Helper()
	if !*seeded {
		t.Skip("needs a runtime in which seeds repeat: run make scorecard")
	}
	var drawn [2]uint64
	for i := range drawn {
		synctest.Test(t, func(*testing.T) { drawn[i] = rand.Uint64() })
	}
	if drawn[0] != drawn[1] {
		t.Fatal("this runtime is not seeded: run the test with testcluster/simulation/seeded")
	}
}

// A seed that runs after others must have the same events as in a process of its own.
func TestSeedsRepeat(t *testing.T) {
	needSeededRuntime(t)
	for _, seed := range seedsToRun() {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			here := strings.Split(simulate(t, seed).eventLog(), "\n")

			dir := t.TempDir()
			other := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestSimulation$", "-logs", dir,
				"-seeds=1", fmt.Sprint("-seed=", seed), fmt.Sprint("-variant=", *variant))
			other.Stderr = os.Stderr
			runErr := other.Run() // it fails if the seed breaks an invariant
			log, err := os.ReadFile(logFile(dir, seed))
			if err != nil {
				t.Fatalf("%v, and the other process ended with %v", err, runErr)
			}

			there := strings.Split(string(log), "\n")
			for i := range min(len(here), len(there)) {
				if here[i] != there[i] {
					t.Fatalf("line %d of the event logs differs:\n%s\n%s", i+1, here[i], there[i])
				}
			}
			if len(here) != len(there) {
				t.Errorf("the event logs have %d and %d lines", len(here), len(there))
			}
		})
	}
}
