// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/memnet"
)

var (
	firstSeed  = flag.Uint64("seed", 1, "the first seed")
	seedCount  = flag.Uint64("seeds", exhaustive.Sample(5, exhaustive.Pick[uint64](40, 400)), "the number of seeds")
	everything = flag.Bool("everything", false, "print all events of a failing seed, and the gates' logs")
)

func TestMain(m *testing.M) {
	memnet.Install()
	runtime.GOMAXPROCS(1) // so that goroutines that are ready at the same moment run in the same order
	debug.SetGCPercent(400)
	m.Run()
}

func writeKeys(t *testing.T) string {
	t.Helper()
	keysFile, keys := filepath.Join(t.TempDir(), "keys"), ""
	for _, name := range []string{"alice", "bob", "carol"} {
		keys += name + ": " + secret(name) + "\n"
	}
	if err := os.WriteFile(keysFile, []byte(keys), 0o600); err != nil {
		t.Fatal(err)
	}
	return keysFile
}

func TestSimulation(t *testing.T) {
	keysFile := writeKeys(t)
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed)
			sc := draw(seed)
			simulate := func(variant uint64) (gated, twin *run) {
				synctest.Test(t, func(*testing.T) {
					gated = execute(sc, variant, func(r *run) access { return openCluster(r, keysFile) })
				})
				synctest.Test(t, func(*testing.T) { twin = execute(sc, variant, openDirect) })
				return gated, twin
			}
			gated, twin := simulate(0)
			violations := judge(gated, twin, simulate)
			if len(violations) > 0 {
				t.Logf("repeat with: make simulate SEED=%d SEEDS=1\n%v", seed, sc)
			}
			for _, v := range violations {
				if v.job < 0 && !*everything {
					t.Errorf("%s: %s\n%s", v.rule, v.text, gated.tell(v.job, false))
				} else {
					t.Errorf("%s: job %d: %s\n%s\ndirectly:\n%s",
						v.rule, v.job, v.text, gated.tell(v.job, *everything), twin.tell(v.job, false))
				}
			}
		})
	}
}
