// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

const (
	// scorecardRounds is how many seeds the scorecard has of each situation, times its weight.
	scorecardRounds = 6
	scorecardFile   = "testdata/scorecard.md"
	scorecardHeader = `# Scorecard

Written by "make scorecard UPDATE=1", and explained in contributing/testing/simulation.md. Less is better. Times are in seconds.
A bold line is a broken invariant, with the number of seeds that break it.
`
)

var update = flag.Bool("update", false, "write the scorecard, in place of comparing with it")

// TestScorecard fails if the total of a class is clearly worse than in the committed scorecard.
func TestScorecard(t *testing.T) {
	needSeededRuntime(t)
	text, err := os.ReadFile(scorecardFile)
	if err != nil && !*update {
		t.Fatal(err)
	}
	committed, err := parseScorecard(string(text))
	if err != nil {
		t.Fatal(err)
	}

	card := scorecard{}
	for _, class := range classes {
		t.Run(class, func(t *testing.T) { card.measure(t, class, committed[class]) })
	}
	t.Log(card.format(slices.Concat(classes, situationNames())))

	if *update {
		if slices.ContainsFunc(classes, func(class string) bool { return card[class] == nil }) {
			t.Fatal("an update needs all classes")
		}
		text := scorecardHeader + card.format(slices.Concat(classes, situationNames()))
		if err := os.WriteFile(scorecardFile, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// measure adds the seeds of a class, and compares their figures with the committed ones.
func (card scorecard) measure(t *testing.T, class string, committed map[string]score) {
	t.Helper()
	examples := map[string]string{} // the seeds that break each invariant
	check := func(which []figure) {
		if *update {
			return
		}
		for _, problem := range regressions(which, card[class], committed) {
			t.Errorf("%v%s", problem, examples[problem.figure.subject])
		}
		if t.Failed() {
			t.Fatalf("if that is intended, run make scorecard UPDATE=1\n%s", card.format(situationNames()))
		}
	}

	for seed := range uint64(scorecardRounds * len(round())) {
		if draw(seed).situation.class != class {
			continue
		}
		o := simulate(t, seed)
		card.add(o.gated.situation, o.gated.samples(), o.twin.samples())
		for _, v := range o.gated.violations {
			examples[v.invariant] += fmt.Sprintf("\nmake simulate SEED=%d SEEDS=1: %s", seed, v.text)
		}
		check(invariantFigures()) // these only grow, so the other seeds could not save the test
	}
	check(figures)
}

func situationNames() (names []string) {
	for _, s := range situations {
		names = append(names, s.name)
	}
	return names
}

// regression is a figure above its limit.
type regression struct {
	figure figure
	got    float64
	limit  float64
}

func (r regression) String() string {
	return fmt.Sprintf("worse: %v: %s, and the limit is %s", r.figure, formatValue(r.got), formatValue(r.limit))
}

// regressions compares some figures of a section with their committed scores.
func regressions(which []figure, sec *section, committed map[string]score) (all []regression) {
	for _, f := range which {
		got := sec.score(f)
		if limit := f.limit(committed[f.String()], got.direct); got.gated > limit {
			all = append(all, regression{f, got.gated, limit})
		}
	}
	return all
}

// limit returns the value above which a figure is clearly worse than before. If the twin has another
// value now, the ratio to it counts. An invariant that held must still hold.
func (f figure) limit(before score, direct float64) float64 {
	if before.gated == 0 && slices.Contains(invariants, f.subject) {
		return 0
	}
	expected := before.gated
	if before.direct > 0 && direct > 0 {
		expected *= direct / before.direct
	}
	return expected*(1+f.tolerance) + f.trifle
}

func TestRegressions(t *testing.T) {
	measured := func(tokens, directTokens float64, broken ...string) scorecard {
		gated := samples{tokensGenerated: {tokens}, pauses: {0.25, 0.5, 40}}
		for _, invariant := range broken {
			gated.add(invariant, 1)
		}
		card := scorecard{}
		card.add(situations[0], gated, samples{tokensGenerated: {directTokens}})
		return card
	}
	committed, err := parseScorecard(measured(1000, 1000, needlessKill).format(classes))
	if err != nil {
		t.Fatal(err)
	}

	all := slices.Concat(figures, invariantFigures())
	for name, c := range map[string]struct {
		card scorecard
		want string
	}{
		"the same":                 {measured(1000, 1000, needlessKill), ""},
		"better":                   {measured(900, 1000), ""},
		"a little worse":           {measured(1010, 1000), ""},
		"the same ratio":           {measured(2000, 2000), ""},
		"clearly worse":            {measured(1100, 1000), tokensGenerated},
		"a worse ratio":            {measured(1000, 900), tokensGenerated},
		"a newly broken invariant": {measured(1000, 1000, wrongContent), wrongContent},
		"one broken more often":    {measured(1000, 1000, slices.Repeat([]string{needlessKill}, 4)...), needlessKill},
	} {
		var got []string
		for _, r := range regressions(all, c.card[withoutFaults], committed[withoutFaults]) {
			got = append(got, r.figure.String())
		}
		if strings.Join(got, "; ") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
