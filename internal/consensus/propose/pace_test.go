// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"fmt"
	"testing"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestPace_WaitsForThoseWhoWriteAgain and for nobody else.
func TestPace_WaitsForThoseWhoWriteAgain(t *testing.T) {
	var p pace
	if n, most := p.company(); n != 1 || most != 0 {
		t.Errorf("the first entry waits %v for %d", most, n)
	}
	p.landed(1, 0, time.Millisecond)
	if n, _ := p.company(); n != 1 {
		t.Errorf("a lone writer waits for %d", n)
	}
	p.landed(12, 4, time.Millisecond)
	n, most := p.company()
	if n != 14 || most != time.Millisecond/2 {
		t.Errorf("an entry waits %v for %d of 16 writers", most, n)
	}
	p.landed(10_000, 0, time.Hour)
	if n, most := p.company(); n != crowd || most != maxLinger {
		t.Errorf("an entry waits %v for %d", most, n)
	}
}

// TestPace_LearnsThatNobodyComes: then a wait costs one entry in 64 something.
func TestPace_LearnsThatNobodyComes(t *testing.T) {
	var p pace
	waited := 0
	const entries = 1000
	for range entries {
		p.landed(8, 0, time.Millisecond)
		n, most := p.company()
		if most > 0 {
			waited++
		}
		p.went(1, n)
	}
	if waited == 0 || waited > 8+entries>>maxVain {
		t.Errorf("%d of %d entries waited in vain", waited, entries)
	}
	// When they do come, the next entries wait again.
	for range 1 << maxVain {
		p.landed(8, 0, time.Millisecond)
		n, _ := p.company()
		p.went(8, n)
	}
	if n, most := p.company(); n != 7 || most == 0 {
		t.Errorf("an entry waits %v for %d", most, n)
	}
}

// TestBatcher_ACrowdDoesNotWait for the entry that is under way.
func TestBatcher_ACrowdDoesNotWait(t *testing.T) {
	for name, size := range map[string]int{"commands": 1, "bytes": hastate.MaxEntryBytes / 8} {
		t.Run(name, func(t *testing.T) {
			r := newFakeRaft(t)
			b := newBatcher(t, r)
			runUntilCleanup(t, b.Run)
			n := min(crowd, hastate.MaxEntryBytes/2/size)
			got := make(chan outcome, n+1)
			propose := func(name string) {
				b.ProposeAsync(named(name), func(res *pb.Result, err error) { got <- outcome{res, err} })
			}
			propose("first")
			first := r.next()
			text := string(make([]byte, size))
			for i := range n {
				propose(fmt.Sprint(i, text))
			}
			second := r.next()
			if commands := len(second.entry.GetCommands()); commands < n {
				t.Errorf("%d commands went, %d were there", commands, n)
			}
			second.ok()
			first.ok()
			for range n + 1 {
				if o := <-got; o.err != nil {
					t.Fatal(o.err)
				}
			}
		})
	}
}

// TestBatcher_PrimaryshipDoesNotWait for the entry that is under way, nor for company.
func TestBatcher_PrimaryshipDoesNotWait(t *testing.T) {
	r := newFakeRaft(t)
	b := newBatcher(t, r)
	b.pace.writers, b.pace.round = crowd, time.Hour
	runUntilCleanup(t, b.Run)
	done := make(chan outcome, 3)
	propose := func(cmd *pb.Command) {
		b.ProposeAsync(cmd, func(res *pb.Result, err error) { done <- outcome{res, err} })
	}
	handover := &pb.Command{Op: &pb.Command_Handover{Handover: &pb.Handover{Group: "g"}}}
	propose(handover)
	first := r.next()
	propose(named("other"))
	propose(handover)
	second := r.next()
	if n := len(second.entry.GetCommands()); n != 2 {
		t.Errorf("%d commands went, 2 were there", n)
	}
	first.ok()
	second.ok()
	for range 3 {
		if o := <-done; o.err != nil {
			t.Fatal(o.err)
		}
	}
}
