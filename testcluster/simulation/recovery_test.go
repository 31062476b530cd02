// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// recoveryTime is how soon a start must follow a fault that only a start can end.
const recoveryTime = 30 * s

// recoverySituations have such a fault, and servers without a canary of the user's.
var recoverySituations = []situation{
	{"errors until a restart", withFaults, 1, []serverKind{speechServer, chatServer, vllmServer}, drawLastingErrors},
	{"vectors of zeros", withFaults, 1, []serverKind{serialServer, vllmServer}, drawVoidVectors},
	{"garbled text", withFaults, 1, anyLLM, drawGarbledText},
	{"one kind of request that hangs", withFaults, 1, onlyVLLM, drawStuckGrammars},
	{"a short time in which nothing can start", withFaults, 1, anyLLM, drawNoStart},
}

// addDense appends a client that sends two jobs like j a second, from well before a fault.
func (sc *scenario) addDense(d dice, f *fault, j job) {
	c := client{name: "dense requests", key: "alice", site: d.IntN(len(sc.sites)), concurrency: 16, interval: s / 2}
	sc.add(d, c, 100, j)
	f.at += 10 * s
}

// plantAtOneOrAll breaks one server or all, in turn.
func (sc *scenario) plantAtOneOrAll(f fault, kind string) {
	if inTurn(sc, true, false) {
		sc.plant(f, kind)
		return
	}
	for f.server = range sc.hosts {
		sc.plant(f, kind)
	}
}

func drawLastingErrors(sc *scenario, d dice, f fault) {
	sc.addDense(d, &f, job{tokens: 2})
	sc.plantAtOneOrAll(f, serverErrors)
}

func drawVoidVectors(sc *scenario, d dice, f fault) {
	sc.addDense(d, &f, job{tokens: 1, vector: true})
	sc.plantAtOneOrAll(f, voidVectors)
}

func drawGarbledText(sc *scenario, d dice, f fault) {
	sc.engine.slots = max(sc.engine.slots, 4)
	sc.addDense(d, &f, job{tokens: 6, stream: d.chance(50)})
	sc.plantAtOneOrAll(f, pick(d, emptyAnswers, repeatedToken))
}

func drawStuckGrammars(sc *scenario, d dice, f fault) {
	sc.engine.slots = max(sc.engine.slots, 16)
	sc.addDense(d, &f, job{tokens: 4, stream: true})
	sc.addDense(d, &f, job{tokens: 4, stream: inTurn(sc, true, false), constrained: true})
	sc.plant(f, stuckGrammars)
}

func drawNoStart(sc *scenario, d dice, f fault) {
	sc.addDense(d, &f, job{tokens: 2, stream: true})
	f.length = d.between(9*s, 40*s)
	sc.plant(f, noStart)
}

// drawRecovery is draw for one of recoverySituations, with two servers and no other fault.
func drawRecovery(of situation, seed uint64) *scenario {
	d := dice{rand.New(rand.NewPCG(seed, 0))}
	sc := &scenario{
		seed:      seed,
		situation: of,
		turn:      seed,
		hosts:     []int{0, 1},
		sites:     []site{{member: pick(d, -1, 1)}, {delay: ms}, {delay: 75 * ms}},
		phase:     15 * s,
	}
	sc.drawSituation(d, of, fault{server: d.IntN(len(sc.hosts)), at: d.between(2*s, 10*s)})
	return sc
}

// TestRecovery checks that capacity returns without a person, and that the other server hides the fault.
func TestRecovery(t *testing.T) {
	for _, of := range recoverySituations {
		for seed := *firstSeed; seed < *firstSeed+max(2, *seedCount); seed++ {
			t.Run(fmt.Sprint(of.name, "/seed=", seed), func(t *testing.T) {
				r := throughGates(t, drawRecovery(of, seed))
				t.Logf("the start came after %v", r.longestBroken)
				if r.longestBroken > recoveryTime {
					t.Errorf("that is over %v\n%v\n%s", recoveryTime, r.scenario, r.tell(noJob))
				}
				if failed := len(r.samples()[failures]); failed > 0 && len(r.faults) == 1 {
					t.Errorf("%d requests have failed beside a healthy server\n%v", failed, r.scenario)
				}
				for _, v := range r.violations {
					t.Errorf("%s: %s", v.invariant, v.text)
				}
			})
		}
	}
}
