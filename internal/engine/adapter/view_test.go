// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"strings"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	stDown    = pb.InstanceState_INSTANCE_STATE_DOWN
	stLoading = pb.InstanceState_INSTANCE_STATE_LOADING
	stLive    = pb.InstanceState_INSTANCE_STATE_LIVE
	stReady   = pb.InstanceState_INSTANCE_STATE_READY
)

func TestView(t *testing.T) {
	ready := event{kind: heard, status: Status{State: stReady}}
	slow, no, dead := event{
		kind:   failed,
		reason: "slow",
	}, event{kind: unready, reason: "503"}, event{kind: gone, reason: "refused"}
	for _, tc := range []struct {
		name   string
		events []event
		after  time.Duration // since the last event
		want   pb.InstanceState
		gone   bool
		reason string
	}{
		{name: "nothing known", want: stDown, reason: "no response yet"},
		{name: "never answered", events: []event{slow}, want: stDown, reason: "slow"},
		{name: "ready", events: []event{ready}, want: stReady},
		{name: "gone at once", events: []event{ready, dead}, want: stDown, gone: true, reason: "refused"},
		{name: "gone, then slow", events: []event{ready, dead, slow}, want: stDown, reason: "slow"},
		{name: "loading", events: []event{no}, want: stLoading, reason: "503"},
		{name: "loading slowly", events: []event{no, slow, slow}, want: stLoading},
		{name: "loading again after gone", events: []event{ready, dead, no}, want: stLoading},
		{name: "stream fresh", events: []event{ready}, after: 20 * time.Millisecond, want: stReady},
		{
			name:   "stream broke",
			events: []event{ready, slow, slow, slow, slow, slow},
			want:   stReady,
			reason: "retrying: slow",
		},
		{
			name:   "stream silent",
			events: []event{ready},
			after:  31 * time.Millisecond,
			want:   stDown,
			reason: "silent for 31ms",
		},
		{name: "stream gone", events: []event{ready, dead}, want: stDown, gone: true},
		{
			name:   "grpc not ready after ready",
			events: []event{ready, no, no},
			want:   stReady,
			reason: "retrying: 503",
		},
		{
			name:   "grpc not ready for long after ready",
			events: []event{ready, no, no},
			after:  31 * time.Millisecond,
			want:   stDown,
			reason: "503",
		},
		{name: "grpc loading", events: []event{no}, want: stLoading},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := &view{interval: 10 * time.Millisecond, failAfter: 3}
			now := time.Now()
			for _, e := range tc.events {
				v.take(e, now)
			}
			st := watched(v, now, tc.after)
			if st.State != tc.want || st.Gone != tc.gone || !strings.Contains(st.Reason, tc.reason) {
				t.Fatalf("status is %+v, want %v gone %v reason %q", st, tc.want, tc.gone, tc.reason)
			}
		})
	}
	t.Run("silent before down", func(t *testing.T) {
		v := &view{interval: 10 * time.Millisecond, failAfter: 5}
		now := time.Now()
		v.take(ready, now)
		st := watched(v, now, 35*time.Millisecond)
		if st.State != stReady || !strings.Contains(st.Reason, "silent for 35ms") {
			t.Fatalf("status is %+v", st)
		}
		if st := watched(v, now.Add(35*time.Millisecond), 16*time.Millisecond); st.State != stDown ||
			st.Gone ||
			st.Silent != 41*time.Millisecond {
			t.Fatalf("status is %+v", st)
		}
	})
}

// watched is the status after a time in which the view was asked once an interval.
func watched(v *view, from time.Time, d time.Duration) Status {
	end := from.Add(d)
	for now := from.Add(v.interval); now.Before(end); now = now.Add(v.interval) {
		v.status(now)
	}
	return v.status(end)
}

// TestView_StoodStill: a node that has stood still, with its server perhaps, does not take that for
// silent. A server that says nothing after that either is.
func TestView_StoodStill(t *testing.T) {
	v, now := &view{interval: 10 * time.Millisecond, failAfter: 3}, time.Now()
	v.take(event{kind: heard, status: Status{State: stReady}}, now)
	v.status(now.Add(v.interval))
	now = now.Add(time.Minute)
	if st := v.status(now); st.State != stReady {
		t.Errorf("when it goes on: %+v", st)
	}
	if st := watched(v, now, 2*v.interval); st.State != stDown || !strings.Contains(st.Reason, "silent for 40ms") {
		t.Errorf("two intervals later: %+v", st)
	}
}

func TestView_APrimaryMayBeSilentForItsLease(t *testing.T) {
	v, now := &view{interval: 10 * time.Millisecond, failAfter: 3}, time.Now()
	v.take(event{kind: heard, status: Status{State: stReady}, lease: time.Second}, now)
	if st := watched(v, now, time.Second); st.State != stReady {
		t.Errorf("within its lease: %+v", st)
	}
	if st := watched(v, now.Add(time.Second), v.interval); st.State != stDown {
		t.Errorf("after its lease: %+v", st)
	}
}

func TestTail(t *testing.T) {
	out := &tail{limit: 8}
	for _, s := range []string{"abc", "defgh", "ij", strings.Repeat("x", 20) + "12345678"} {
		if n, err := out.Write([]byte(s)); n != len(s) || err != nil {
			t.Fatal(n, err)
		}
		if len(out.buf) > 8 {
			t.Fatalf("%d bytes kept", len(out.buf))
		}
		if s == "ij" && out.String() != "cdefghij" {
			t.Fatalf("kept %q", out)
		}
	}
	if out.String() != "12345678" {
		t.Fatalf("kept %q", out)
	}
}

func TestText(t *testing.T) {
	if s := text(strings.Repeat("ä", 200)); len(s) > 256 || strings.Contains(s, "\ufffd") {
		t.Fatalf("%d bytes: %q", len(s), s)
	}
	if s := text("one\n\ttwo\x00"); s != "one  two " {
		t.Fatalf("%q", s)
	}
}

// TestPace: a server that is killed soon after its start is found gone as fast as another one, and
// one that closes every connection is not asked without pauses.
func TestPace(t *testing.T) {
	p := newPace(500 * time.Millisecond)
	for range 20 { // while it was down
		p.next()
	}
	if got := p.next(); got != maxRetry {
		t.Errorf("a pause of %v", got)
	}
	now := time.Now()
	if !p.ended(now) || p.next() != minRetry {
		t.Error("it was killed a moment after its start: wait to look at its port")
	}
	if p.ended(now.Add(maxRetry-1)) || p.next() == minRetry {
		t.Error("it closes every connection: no pause")
	}
	if !p.ended(now.Add(maxRetry)) {
		t.Error("a pause after a while")
	}
}
