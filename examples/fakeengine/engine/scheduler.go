// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"slices"
	"time"
)

// task is a request as the scheduler sees it.
type task struct {
	// prompt and want are tokens to read and to make, made those made so far.
	prompt, want, made int
	// read is how much of the prompt the engine has in its cache.
	read int
	// err is why it ended early.
	err error
	// silent tasks are health checks of the server itself: counters of requests leave them out.
	silent bool
	// broken tasks fail in their first step. As in real servers, the step is counted and no success
	// is.
	broken bool
	// news has something when made or err has changed; nil: nobody waits for that. Hundreds of
	// streams that woke each other would take the processor.
	news chan struct{}
}

func (t *task) tell() {
	select {
	case t.news <- struct{}{}:
	default:
	}
}

func (t *task) over() bool { return t.err != nil || t.made >= t.want }

// tally are the counters that the metrics are made of.
type tally struct {
	// Prefills and Decodes are steps of the engine, Prompt and Generated their tokens.
	Prefills, Decodes, Prompt, Generated uint64
	// Begun are the tokens of all prompts that the engine has begun to read.
	Begun uint64
	// Finished are requests answered in full, Read and Written their tokens, Failed the others, and
	// Aborted those of them that somebody has given up.
	Finished, Read, Written, Failed, Aborted uint64
	// Parts are steps that read a part of a prompt and made no token. Cached are tokens of requests
	// that run.
	Parts, Cached uint64
	// Running and Waiting are requests.
	Running, Waiting int
	// Queued and Prefilling and Decoding is time spent.
	Prefilling, Decoding time.Duration
}

// steps is how often the engine has done something.
func (t tally) steps() uint64 { return t.Prefills + t.Decodes }

// scheduler decides what the engine does next. It has no clock: who drives it waits as long as a
// step takes. While a prompt is read nobody else gets a token: this is what a long prefill looks
// like from outside.
type scheduler struct {
	slots int
	// queue bounds those that wait; 0: no bound.
	queue int
	// chunk is how many tokens of a prompt are read in one step; 0: all.
	chunk int
	// reading is the request whose prompt is read in several steps; nil: there is none.
	reading *task
	// full: others take all slots and all places in the queue, without an end.
	full    bool
	waiting []*task
	running []*task
	sum     tally
}

// step is what the engine does at a time: read a prompt, or make a token for each that runs.
type step struct {
	prefill *task
	// part is how many tokens of the prompt are read.
	part int
}

// add takes a task; false: the queue is full.
func (s *scheduler) add(t *task) bool {
	if s.queue > 0 && (s.full || len(s.waiting) >= s.queue) {
		s.sum.Failed++
		return false
	}
	s.waiting = append(s.waiting, t)
	return true
}

// next is the step to take now; false: there is nothing to do.
func (s *scheduler) next() (step, bool) {
	if s.reading != nil && !s.reading.over() {
		return s.read(s.reading), true
	}
	if !s.full && len(s.waiting) > 0 && len(s.running) < s.slots {
		t := s.waiting[0]
		s.waiting = s.waiting[1:]
		s.running = append(s.running, t)
		s.sum.Begun += uint64(t.prompt)
		return s.read(t), true
	}
	return step{}, s.full || len(s.running) > 0
}

// read is the step that reads the next part of a prompt.
func (s *scheduler) read(t *task) step {
	part := t.prompt - t.read
	if s.chunk > 0 {
		part = min(part, s.chunk)
	}
	return step{prefill: t, part: part}
}

// finish notes that a step was taken, in some time. Reading the end of a prompt makes the first
// token.
func (s *scheduler) finish(st step, took time.Duration) {
	s.reading = nil
	if t := st.prefill; t != nil {
		t.read += st.part
		s.sum.Prefilling += took
		if t.read < t.prompt {
			s.sum.Parts++
			s.reading = t
		} else {
			s.sum.Prefills++
			s.sum.Prompt += uint64(t.prompt)
			s.advance(t)
		}
	} else {
		s.sum.Decodes++
		s.sum.Decoding += took
		for _, t := range s.running {
			s.advance(t)
		}
		if s.full {
			s.serveOthers(uint64(max(s.slots-len(s.running), 0)))
		}
	}
	s.running = slices.DeleteFunc(s.running, (*task).over)
}

// othersTokens is the length of the answers that the others get.
const othersTokens = 16

// serveOthers makes a token for each of the others, whose requests begin and end together.
func (s *scheduler) serveOthers(n uint64) {
	s.sum.Generated += n
	if s.sum.Decodes%othersTokens == 0 {
		s.sum.Finished += n
		s.sum.Written += n * othersTokens
	}
}

func (s *scheduler) advance(t *task) {
	if t.over() {
		return // it was dropped while the step was under way
	}
	if t.broken {
		s.drop(t, errBroken)
		return
	}
	t.made++
	t.tell()
	s.sum.Generated++
	if t.over() && !t.silent {
		s.sum.Finished++
		s.sum.Read += uint64(t.prompt)
		s.sum.Written += uint64(t.made)
	}
}

// drop ends a task early.
func (s *scheduler) drop(t *task, err error) {
	if t.over() {
		return
	}
	t.err = err
	t.tell()
	if !t.silent {
		s.sum.Failed++
	}
	if !t.silent && errors.Is(err, errAborted) {
		s.sum.Aborted++
	}
	is := func(o *task) bool { return o == t }
	s.waiting = slices.DeleteFunc(s.waiting, is)
	s.running = slices.DeleteFunc(s.running, is)
}

// dropAll ends all that runs, and all that waits if asked.
func (s *scheduler) dropAll(err error) {
	for _, t := range slices.Concat(s.running, s.waiting) {
		s.drop(t, err)
	}
}

// tally are the counters at this moment.
func (s *scheduler) tally() tally {
	sum := s.sum
	sum.Running = len(s.running)
	sum.Waiting = len(s.waiting)
	for _, t := range s.running {
		sum.Cached += uint64(t.read + t.made)
	}
	if s.full {
		sum.Running = max(s.slots, sum.Running)
		sum.Waiting += max(s.queue, s.slots)
	}
	return sum
}
