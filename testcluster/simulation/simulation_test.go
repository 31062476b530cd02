// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"
	"testing/cryptotest"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/memnet"
)

// untilItFails are the flags that repeat a failure. No seed fixes which case of a select or which key
// of a map comes first, so some failures need several runs.
const untilItFails = "-count 50 -failfast"

var (
	firstSeed  = flag.Uint64("seed", 1, "the first seed")
	seedCount  = flag.Uint64("seeds", exhaustive.Sample(5, exhaustive.Pick[uint64](40, 400)), "the number of seeds")
	everything = flag.Bool("everything", false, "print all events of a failing seed, and the gates' logs")
	onlyRule   = flag.String("rule", "", "apply only this rule of the judge")
)

func TestMain(m *testing.M) {
	memnet.Install()
	runtime.GOMAXPROCS(1) // so that goroutines that are ready at the same moment run in the same order
	debug.SetGCPercent(400)
	m.Run()
}

func applies(rule string) bool { return *onlyRule == "" || rule == *onlyRule }

// throughGates runs a variant of a scenario in a cluster.
func throughGates(t *testing.T, sc *scenario, variant uint64) (c *cluster) {
	t.Helper()
	keysFile := filepath.Join(t.TempDir(), "keys")
	sc.writeKeys(keysFile)
	synctest.Test(t, func(*testing.T) {
		execute(sc, variant, func(r *run) access {
			c = openCluster(r, keysFile)
			return c
		})
	})
	return c
}

// directly runs a variant of a scenario as the twin.
func directly(t *testing.T, sc *scenario, variant uint64) (twin *run) {
	t.Helper()
	synctest.Test(t, func(*testing.T) { twin = execute(sc, variant, openDirect) })
	return twin
}

// report fails the test for each violation. If there is none, it compares the runs' figures. command
// repeats the seed.
func report(t *testing.T, violations []violation, gated, twin *run, command string) {
	t.Helper()
	violations = slices.DeleteFunc(violations, func(v violation) bool { return !applies(v.rule) })
	if len(violations) == 0 {
		violations = judgeFigures(gated, twin, func(variant uint64) (*run, *run) {
			return throughGates(t, gated.scenario, variant).run, directly(t, twin.scenario, variant)
		})
	}
	if len(violations) > 0 {
		t.Logf("repeat with: %s\n%v", command, gated.scenario)
	}
	for _, v := range violations {
		if v.job < 0 {
			t.Errorf("%s: %s\n%s", v.rule, v.text, gated.tell(v.job, *everything))
			continue
		}
		t.Errorf("%s: job %d: %s\n%s\ndirectly:\n%s",
			v.rule, v.job, v.text, gated.tell(v.job, *everything), twin.tell(v.job, false))
	}
}

func TestSimulation(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { simulate(t, seed) })
	}
}

// These situations are too rare for the sample to draw them.
func TestRareSeeds(t *testing.T) {
	for name, seed := range map[string]uint64{
		"all clients of a slow server time out":                84449,
		"a request stays on a hung engine":                     550423,
		"a gate sleeps while its request is a suspect":         550467,
		"the previous process has filled a server":             610245,
		"only canaries reach a hung engine":                    83833,
		"a canary passes beside a hung engine":                 84354,
		"the front end blocks during a silence":                83926,
		"streams leave before the gauges show a hang":          84601,
		"a hung server renders prompts":                        84023,
		"a gate wakes up beside a hung primary":                83717,
		"a reload meets long unstreamed requests":              84423,
		"a bystander loses two of three servers":               83119,
		"a key is first used in a dropout":                     84465,
		"a stream resumes over a slow link":                    84477,
		"held requests meet a new primary":                     83821,
		"a chat passes the batch of another gate":              110123,
		"embeddings run beside long requests":                  110814,
		"a request comes just after a hang":                    110280,
		"chats pause when a sample is due":                     110688,
		"a stream meets a dead link and then a hang":           140075,
		"gauges that lag hide a hung engine":                   140329,
		"embeddings pass the batch of another key":             83978,
		"two keys share a gate":                                122209,
		"a server hangs before its first response":             200810,
		"two servers buffer the same tool call":                220453,
		"canaries wait beside adapters":                        261367,
		"a request comes just after one engine hangs":          230667,
		"a stream's own probe looks like the cause":            270535,
		"only some servers have been full":                     270409,
		"one engine has a queue beside idle ones":              200128,
		"a second batch comes while gauges lag":                221155,
		"two batches start while gauges lag":                   260237,
		"a long prompt stalls part of a full pool":             271122,
		"gauges lag behind a growing load":                     330613,
		"a wrong server's stall ends during a race":            310468,
		"a first token is still on a slow link":                403977,
		"a server restarts after it gave a queued request 500": 350272,
		"polls recover before a lost connection closes":        330240,
		"a lost client leaves a request on a hung engine":      690382,
		"a server is back just after a second crash":           730133,
		"polls recover before keep-alives begin":               351904,
		"a request follows a failed canary":                    370542,
		"impatient clients share one-slot servers":             430314,
		"good answers from before a defect end late":           431413,
		"a stream loses its server before its first token":     431593,
		"a wrong server gives only one answer":                 351707,
		"a usage probe meets a burst of chats":                 410894,
		"a request comes well before a freeze":                 431984,
		"late headers end a race on a slow link":               450458,
		"a poll with an old pass follows a reload":             471276,
		"a key is at its limit during a reload":                290226,
		"requests wait for their key's name":                   471311,
		"all servers return together":                          511879,
		"a stream dates a freeze":                              490152,
		"a request comes well before a hang":                   510446,
		"chats come just before servers return":                611433,
		"a bystander loses both servers":                       450685,
		"a first request waits for a frozen server's counters": 670800,
		"a queued second attempt outlives the first":           671025,
		"a server hangs during a dropout":                      770437,
		"good answers end between a broken server's errors":    731534,
		"all servers restart twice":                            750365,
		"a burst comes before all servers are found full":      771643,
		"a long prompt follows others that have no output yet": 810629,
		"only one full server frees seats":                     371581,
		"a link fails while all servers crash":                 900082,
		"a fatal stream is raced from a queue":                 2462,
		"bystanders are on the last server to crash":           690218,
		"all servers refuse a gate that has slept":             920857,
		"the other engines are never idle":                     971949,
	} {
		t.Run(name, func(t *testing.T) { simulate(t, seed) })
	}
}

func simulate(t *testing.T, seed uint64) {
	t.Helper()
	cryptotest.SetGlobalRandom(t, seed)
	sc := draw(seed)
	gated := throughGates(t, sc, 0).run
	twin := directly(t, sc, 0)
	command := fmt.Sprintf("make simulate SEED=%d SEEDS=1 ARGS='%s'", seed, untilItFails)
	report(t, judgeRequests(gated, twin), gated, twin, command)
}
