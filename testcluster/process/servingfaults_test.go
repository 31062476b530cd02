// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// unseen is the outcome of a fault that the preset cannot find, as its traps say.
const unseen = "not found: nothing of the server shows it\t"

// hang: the engine stands still over a request.
func (s *servers) hang(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	<-s.ask(t, h, "Once", 3) // without an end some servers show no turnover
	s.inject(t, h, object{"tokens_per_second": 5})
	s.ask(t, h, "Once upon a time", 50_000)
	s.stays(t, h, epoch, ready, time.Second)
	return s.hangs(t, h, epoch, s.dialect.hang, 1)
}

func (s *servers) hangIdle(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	if s.cold { // what hangs is the process that has the model
		<-s.ask(t, h, "Once", 3)
		s.becomes(t, h, ready)
	}
	return s.hangs(t, h, epoch, s.idle, 0)
}

// hangs lets an engine hang that has so many requests at least. limit is for who finds it; 0:
// nobody does.
func (s *servers) hangs(t *testing.T, h *host, epoch uint64, limit time.Duration, requests int) string {
	t.Helper()
	begun := time.Now()
	s.inject(t, h, object{"hang": "engine"})
	if n := s.running(t, h); n < requests {
		t.Fatalf("%d requests run, want %d: the engine has nothing to hang over", n, requests)
	}
	//nolint:noctx // it answers at once, or the test is wrong
	resp, err := http.Get("http://" + s.engines[h.id].api + "/v1/models")
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close() // that it answers counts, whatever it is
	if limit > 0 {
		return s.replaced(t, h, epoch, begun, limit+detour)
	}
	s.stays(t, h, epoch, ready, stallPrefill+detour)
	s.inject(t, h, object{"hang": "", "tokens_per_second": 50})
	if s.cold {
		return "its server has mended that\t"
	}
	return unseen
}

// running are the requests that an engine has.
func (s *servers) running(t *testing.T, h *host) int {
	t.Helper()
	resp, err := http.Get("http://" + s.engines[h.id].control + "/requests") //nolint:noctx // it always answers
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }() // it was read
	var all struct{ Running int }
	if err := json.NewDecoder(resp.Body).Decode(&all); err != nil {
		t.Fatal(err)
	}
	return all.Running
}

// silence: the server does not answer any more, on no port of its own.
func (s *servers) silence(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	begun := time.Now()
	s.inject(t, h, object{"hang": "all"})
	return s.replaced(t, h, epoch, begun, byLook+detour)
}

func (s *servers) crash(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	begun := time.Now()
	resp, err := post(within(t), "http://"+s.engines[h.id].control+"/fault", object{"crash": true})
	if err == nil {
		_ = resp.Body.Close() // its last words
	}
	return s.replaced(t, h, epoch, begun, detour) // nobody waits for its lease
}

func (s *servers) prefill(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	const words = 1000
	d := longPrompt
	if s.shows {
		d = stallPrefill + detour
	}
	s.inject(t, h, object{"prefill_per_token": (d / words).String()})
	defer s.inject(t, h, object{"prefill_per_token": "0s"})
	s.ask(t, h, strings.Repeat("word", words), 10)
	return s.stays(t, h, epoch, ready, d)
}

// saturate fills the engine with work that it gets on with. In the fake one nobody else's turn
// comes meanwhile: a server of which nothing but that is known has pauses between the waves.
func (s *servers) saturate(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	defer s.inject(t, h, object{"saturated": false})
	d := stallPrefill + detour
	if !s.waits {
		s.inject(t, h, object{"saturated": true})
		return s.stays(t, h, epoch, ready, d)
	}
	d = byCanary + detour
	end := time.Now().Add(d)
	for time.Now().Before(end) {
		s.inject(t, h, object{"saturated": true})
		s.steady(t, h, ready, wave)
		s.inject(t, h, object{"saturated": false})
		<-s.ask(t, h, "Once", 1)
	}
	s.stays(t, h, epoch, ready, 0)
	return fmt.Sprintf("serves on for %v, in waves\t%v", d, ready)
}

// sleep puts a standby to sleep, and it sleeps on. One that has only unloaded its configured model
// loads it again.
func (s *servers) sleep(t *testing.T) string {
	if s.asleep == 0 {
		return "it cannot\t"
	}
	p, _ := s.primary(t, s.hosts[0], 0)
	h := s.but(p)[0]
	if s.cold {
		s.becomes(t, h, ready)
		s.putToSleep(t, h)
		s.becomes(t, h, ready)
		return "a standby loads its model again\t"
	}
	s.putToSleep(t, h)
	reason := s.steady(t, h, s.asleep, 2*canaryEvery) // no canary may end it
	return fmt.Sprintf("a standby sleeps on for %v\t%v %s", 2*canaryEvery, s.asleep, reason)
}

// sleepPrimary puts the primary to sleep: another one takes over that is awake.
func (s *servers) sleepPrimary(t *testing.T) string {
	if s.cold {
		return s.losePrimarysModel(t)
	}
	if s.asleep != warm {
		return "nothing shows it, or a request ends it\t"
	}
	h, epoch := s.primary(t, s.hosts[0], 0)
	s.putToSleep(t, h)
	next, _ := s.primary(t, s.but(h)[0], epoch)
	reason := s.ended(t, epoch)
	if next == h || !strings.Contains(reason, "the primary is asleep") {
		t.Errorf("%s serves after %s was put to sleep: %s", next.id, h.id, reason)
	}
	return "replaced by one that is awake\t" + reason
}

// losePrimarysModel unloads the primary's model, and breaks what it needs to load it: another one
// takes over that has it.
func (s *servers) losePrimarysModel(t *testing.T) string {
	h, epoch := s.primary(t, s.hosts[0], 0)
	standby := s.but(h)[0]
	<-s.ask(t, standby, "Once", 3)
	s.becomes(t, standby, ready)
	s.putToSleep(t, h)
	breaks := func(yes bool) {
		t.Helper()
		wait.Until(t, patience, func() error { // one that gives way is ended, and started again
			resp, err := post(within(t), "http://"+s.engines[h.id].control+"/fault", object{"load_fails": yes})
			if err == nil {
				err = resp.Body.Close()
			}
			return err
		})
	}
	breaks(true)
	defer breaks(false)
	next, _ := s.primary(t, standby, epoch)
	reason := s.ended(t, epoch)
	if next == h || !strings.Contains(reason, "cannot load its model") {
		t.Errorf("%s serves after %s had lost its model: %s", next.id, h.id, reason)
	}
	return "replaced by one that has its model\t" + reason
}

func (s *servers) putToSleep(t *testing.T, h *host) {
	t.Helper()
	address, body := "http://"+s.engines[h.id].api+s.doze, s.dozing
	if s.doze == "" {
		address, body = "http://"+s.engines[h.id].control+"/fault", object{"sleep": true}
	}
	const enough = 10 // in a row
	seen := 0
	eventually(t, "the verdict "+s.asleep.String(), func() error {
		// Again and again: a canary that was under way may wake it, or load the model. So may a
		// look at its work.
		resp, err := post(within(t), address, body)
		if err != nil {
			return err
		}
		_ = resp.Body.Close() // it has worked
		in := s.instances(t)[h.id]
		seen++
		if in.GetState() != s.asleep {
			seen = 0
		}
		if seen < enough {
			return errors.New(in.String())
		}
		return nil
	})
}

// becomes waits for a state.
func (s *servers) becomes(t *testing.T, h *host, state pb.InstanceState) {
	t.Helper()
	eventually(t, "the verdict "+state.String(), func() error {
		if in := s.instances(t)[h.id]; in.GetState() != state {
			return errors.New(in.String())
		}
		return nil
	})
}

// steady watches an engine that must stand as it does for a time, and returns the last reason given
// for that.
func (s *servers) steady(t *testing.T, h *host, state pb.InstanceState, d time.Duration) string {
	t.Helper()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(d); ; <-tick.C {
		in := s.instances(t)[h.id]
		if in.GetState() != state {
			t.Fatalf("it is %v, want %v: %s", in.GetState(), state, in.GetReason())
		}
		if !time.Now().Before(end) {
			return in.GetReason()
		}
	}
}

// stays watches a primary that must go on for a time, in one state.
func (s *servers) stays(t *testing.T, h *host, epoch uint64, state pb.InstanceState, d time.Duration) string {
	t.Helper()
	reason := s.steady(t, h, state, d)
	if p, after := s.primary(t, h, 0); p != h || after != epoch {
		t.Fatalf("%s serves under epoch %d, want %s under %d: the primary was replaced for working",
			p.id, after, h.id, epoch)
	}
	return fmt.Sprintf("serves on for %v\t%v %s", d, state, reason)
}
