// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"strings"
	"testing"
)

func TestScheduler_PrefillFirstThenAllTogether(t *testing.T) {
	s := scheduler{slots: 2, queue: 2}
	a, b, c := &task{prompt: 10, want: 3}, &task{prompt: 5, want: 2}, &task{prompt: 1, want: 1}
	for _, x := range []*task{a, b} {
		if !s.add(x) {
			t.Fatal("there is room")
		}
	}
	if s.add(c) {
		t.Fatal("the queue has two places")
	}
	var steps []string
	for st, ok := s.next(); ok; st, ok = s.next() {
		name := "decode"
		if st.prefill != nil {
			name = "prefill"
		}
		steps = append(steps, name)
		s.finish(st, 0)
	}
	if got := strings.Join(steps, " "); got != "prefill prefill decode decode" {
		t.Fatal(got)
	}
	sum := s.tally()
	if sum.Finished != 2 ||
		sum.Failed != 1 ||
		sum.Prompt != 15 ||
		sum.Generated != 5 ||
		sum.Written != 5 ||
		sum.Running != 0 {
		t.Fatalf("%+v", sum)
	}
}

// A long prompt that is read in parts makes no step that counts before the last one, and takes more
// of the cache with each.
func TestScheduler_Chunks(t *testing.T) {
	s := scheduler{slots: 2, chunk: 4}
	long, next := &task{prompt: 10, want: 1}, &task{prompt: 1, want: 1}
	s.add(long)
	s.add(next)
	for _, want := range []tally{
		{Parts: 1, Cached: 4},
		{Parts: 2, Cached: 8},
		{Parts: 2, Prefills: 1, Prompt: 10},
		{Parts: 2, Prefills: 2, Prompt: 11},
	} {
		st, _ := s.next()
		s.finish(st, 0)
		got := s.tally()
		if got.Parts != want.Parts ||
			got.Cached != want.Cached ||
			got.Prefills != want.Prefills ||
			got.Prompt != want.Prompt {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
}

func TestScheduler_Full(t *testing.T) {
	s := scheduler{slots: 2, full: true}
	x := &task{prompt: 1, want: 1}
	if !s.add(x) {
		t.Fatal("a queue without a bound takes all")
	}
	st, ok := s.next()
	if !ok || st.prefill != nil {
		t.Fatal("the others are worked for")
	}
	s.finish(st, 0)
	if sum := s.tally(); sum.Running != 2 || sum.Waiting != 3 || sum.Decodes != 1 || x.made != 0 {
		t.Fatalf("%+v", sum)
	}
	s.full = false
	if st, ok = s.next(); !ok || st.prefill != x {
		t.Fatal("it is its turn")
	}
}

func TestScheduler_Drop(t *testing.T) {
	s := scheduler{slots: 1}
	running, waiting := &task{prompt: 1, want: 9}, &task{prompt: 1, want: 9}
	s.add(running)
	s.add(waiting)
	st, _ := s.next()
	s.drop(running, errAborted)
	s.finish(st, 0) // the step was under way
	if running.made != 0 || len(s.running) != 0 {
		t.Fatalf("%+v", running)
	}
	s.dropAll(errDead)
	if _, ok := s.next(); ok || waiting.err == nil || s.tally().Failed != 2 {
		t.Fatal("nothing is left to do")
	}
}

func TestText(t *testing.T) {
	before := Chat([]Message{{"user", "tell me"}}, false)
	whole := say("m", before, sampling{greedy: true, limit: 40})
	if len(whole) != 40 || strings.Join(whole, "") != Text("m", before, 40) {
		t.Fatal(whole)
	}
	half := strings.Join(whole[:15], "")
	rest := strings.Join(whole[15:], "")
	if got := Text("m", before+half, 25); got != rest {
		t.Errorf("greedy text does not go on: %q, want %q", got, rest)
	}
	if got := Text("m", Chat([]Message{{"user", "tell me"}, {"assistant", content(half)}}, true), 25); got != rest {
		t.Errorf("a chat does not go on: %q, want %q", got, rest)
	}
	if Text("other", before, 40) == strings.Join(whole, "") {
		t.Error("another model says the same")
	}
	seeded := func(seed uint64) string { return strings.Join(say("m", before, sampling{seed: seed, limit: 40}), "") }
	one, again := seeded(1), seeded(1)
	if one != again || one == seeded(2) {
		t.Error("the text is not that of the seed")
	}
	if n := len(say("m", before, sampling{greedy: true})); n < 1 || n > longest {
		t.Errorf("%d tokens without a limit", n)
	}
}
