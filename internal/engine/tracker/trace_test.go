// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// traceLine is what a trace says of a server from one line to the next. A line has the time and
// what changes:
//
//	probe=READY     what probes show: a state, silent or refused
//	steps=N        sets the counter; rate=N: its steps a second from now on
//	finished=N     sets the count of requests that have ended
//	running=N, queued=N
//	canary=ok      what canaries come to: ok, fail or hang
//	metrics=no     the counters cannot be read
//	reads=yes      it shows that a prompt is read on
//	instep=yes     the engine does not say what it has
//	hidden=yes     it may have more than it shows
//	blind=yes      canaries are sent although the counters cannot be read; for the first line
//	served=yes     its gate sees parts of answers; once: one of them
//	busy=yes       its gate has a request there
//	seen=no        nobody probes: the node is suspended
//	want=READY     the decision changes to this within a second, and stays until the next want
//	cause=prefill  and has this cause
type traceLine struct {
	at                  time.Duration
	probe, canary, want string
	steps, rate         float64
	finished            uint64
	running, queued     uint32
	metrics, seen       bool
	inStep, hidden      bool
	reads               bool
	blind, busy         bool
	served              string
	cause               string
	setSteps            bool
}

func readTrace(t *testing.T, path string) []traceLine {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	now := traceLine{probe: "silent", canary: "ok", metrics: true, seen: true}
	var all []traceLine
	sc := bufio.NewScanner(f)
	for sc.Scan() {
		line, _, _ := strings.Cut(sc.Text(), "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		now.at, err = time.ParseDuration(words[0])
		if err != nil {
			t.Fatal(path, err)
		}
		now.setSteps, now.want = false, ""
		if now.served == "once" {
			now.served = ""
		}
		for _, w := range words[1:] {
			key, value, _ := strings.Cut(w, "=")
			n, _ := strconv.ParseFloat(value, 64)
			switch key {
			case "probe":
				now.probe = value
			case "steps":
				now.steps, now.setSteps = n, true
			case "rate":
				now.rate = n
			case "finished":
				now.finished = uint64(n)
			case "running":
				now.running = uint32(n)
			case "queued":
				now.queued = uint32(n)
			case "canary":
				now.canary = value
			case "metrics":
				now.metrics = value != "no"
			case "seen":
				now.seen = value != "no"
			case "reads":
				now.reads = value == "yes"
			case "instep":
				now.inStep = value == "yes"
			case "hidden":
				now.hidden = value == "yes"
			case "blind":
				now.blind = value == "yes"
			case "busy":
				now.busy = value == "yes"
			case "served":
				now.served = value
			case "want":
				now.want, now.cause = value, ""
			case "cause":
				now.cause = value
			default:
				t.Fatalf("%s: %q is not known", path, key)
			}
		}
		all = append(all, now)
	}
	return all
}

func (e traceLine) answer() preset.Probe {
	switch e.probe {
	case "silent":
		return preset.Probe{Reach: preset.Silent, Reason: "no answer in 5s"}
	case "refused":
		return preset.Probe{Reach: preset.Refused, Reason: "connection refused"}
	}
	return preset.Probe{
		Reach:  preset.Answered,
		State:  pb.InstanceState(pb.InstanceState_value["INSTANCE_STATE_"+e.probe]),
		Reason: "GET /health",
	}
}

// player shows a trace to a tracker.
type player struct {
	*Tracker
	limits Limits
	steps  float64
	read   uint64
	// flow counts the parts of answers.
	flow uint64
	// sent is when the canary under way was; zero: there is none.
	sent time.Time
	// stuck canaries stay in an engine that hangs.
	stuck uint32
	// waitingSince is when a client last got output, or none was waiting.
	waitingSince time.Time
}

// gateSees returns what a gate reports at a line of the trace.
func (p *player) gateSees(now time.Time, e traceLine) evidence.Work {
	if e.served == "yes" {
		p.flow++
	}
	if e.served == "yes" || !e.busy || p.waitingSince.IsZero() {
		p.waitingSince = now
	}
	return evidence.Work{Output: p.flow, Busy: e.busy, LongestWait: now.Sub(p.waitingSince)}
}

func (p *player) tick(now time.Time, e traceLine) {
	p.Pass(now)
	p.Probe(now, e.answer())
	p.Work(now, p.gateSees(now, e))
	if e.reads {
		p.read++
	}
	var err error
	if !e.metrics {
		err = fmt.Errorf("%w: start it with --metrics", preset.ErrUnsupported)
	}
	running := e.running + p.stuck
	if !p.sent.IsZero() {
		running++
	}
	if e.inStep {
		running = 1
	}
	p.Counters(now, preset.Progress{
		Steps:    uint64(p.steps),
		Reading:  p.read,
		Running:  running,
		Queued:   e.queued,
		Turnover: e.finished,
		InStep:   e.inStep,
		Hidden:   e.hidden,
	}, err)
	if p.sent.IsZero() && p.WantsCanary() {
		p.sent = now
		p.CanarySent(now)
		return
	}
	if p.sent.IsZero() {
		return
	}
	switch {
	case e.canary == "ok":
		p.steps++
		p.sent, p.stuck = time.Time{}, 0
		p.CanaryEnded(now, nil)
	case e.canary == "fail":
		p.sent = time.Time{}
		p.CanaryEnded(now, errors.New("500 Internal Server Error"))
	case now.Sub(p.sent) >= p.limits.Idle:
		p.sent = time.Time{}
		p.stuck++
		p.CanaryEnded(now, context.DeadlineExceeded)
	}
}

func TestTracker_Traces(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.trace")
	if err != nil || len(paths) < 10 {
		t.Fatal(paths, err)
	}
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".trace"), func(t *testing.T) {
			play(t, readTrace(t, path))
		})
	}
}

func play(t *testing.T, trace []traceLine) {
	t.Helper()
	limits := Limits{Decode: 30 * time.Second, Prefill: 2 * time.Minute, Blind: trace[0].blind}.WithDefaults()
	if err := limits.Validate(); err != nil {
		t.Fatal(err)
	}
	p := &player{Tracker: New(Config{StallIsSet: true, Limits: limits, TrustsCanary: true}), limits: limits}
	start := time.Unix(1000, 0)
	var want traceLine
	wantSince := time.Duration(0)
	wants := 0
	for i, e := range trace[:len(trace)-1] {
		if e.setSteps {
			p.steps = e.steps
		}
		if e.served == "once" {
			p.flow++
		}
		if e.want != "" {
			want, wantSince = e, e.at
			wants++
		}
		for at := e.at; at < trace[i+1].at; at += limits.Interval {
			p.steps += e.rate * limits.Interval.Seconds()
			if !e.seen {
				continue
			}
			p.tick(start.Add(at), e)
			v := p.Decision()
			got := strings.TrimPrefix(v.State.String(), "INSTANCE_STATE_")
			right := got == want.want && v.Cause == want.cause
			if !right && at >= wantSince+time.Second {
				t.Fatalf("at %v it is %s by %q (%s), want %s by %q since %v: %+v",
					at, got, v.Cause, v.Reason, want.want, want.cause, wantSince, v.Numbers)
			}
			if got != "READY" && v.Reason == "" || got == "FAILED" && v.Numbers == (Numbers{}) {
				t.Fatalf("at %v it is %s without a reason or evidence: %+v", at, got, v)
			}
			// Until the time has come the decision before must stand.
			if got == "FAILED" && want.want != "FAILED" {
				t.Fatalf("at %v it is FAILED too early: %s", at, v.Reason)
			}
		}
	}
	if wants == 0 {
		t.Fatal("the trace wants nothing")
	}
}
