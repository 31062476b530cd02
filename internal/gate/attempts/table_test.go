// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

func TestTable_CountsByServerAndKind(t *testing.T) {
	var table Table[int]
	server := Server{Group: "g"}
	add := func(s Server, kind Kind, slot bool) *Attempt[int] {
		a := &Attempt[int]{Server: s, Slot: slot}
		a.Start(t.Context(), kind)
		table.Add(a)
		return a
	}
	leased, remote := add(server, Leased, true), add(Server{"g", "n2"}, Leased, true)
	add(server, Balanced, true)
	add(server, Balanced, false)
	got, want := table.Count(server), (Count{Leased: 1, Balanced: 2, Slots: 1})
	if got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	table.Detach(leased)
	if got, want := table.Count(server), (Count{Unleased: 1, Balanced: 2, Slots: 1}); got != want {
		t.Errorf("after Detach: got %+v, want %+v", got, want)
	}
	for range 2 {
		table.Remove(leased)
		table.Remove(remote)
		table.Detach(leased)
	}
	if got, want := table.Count(server), (Count{Balanced: 2, Slots: 1}); got != want {
		t.Errorf("after Remove: got %+v, want %+v", got, want)
	}
	if got := table.Servers(); len(got) != 1 || got[0] != server {
		t.Errorf("servers: %v", got)
	}
}

func TestTable_WaitEndsWithTheLastAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table[int]
		running := []*Attempt[int]{{}, {}}
		table.Add(running[0])
		table.Add(running[1])
		done := make(chan error, 1)
		go func() { done <- table.Wait(t.Context(), Server{}, func(c Count) bool { return c.Leased == 0 }) }()
		for i, a := range running {
			table.Remove(a)
			synctest.Wait()
			if len(done) != i {
				t.Errorf("%d results after %d removals", len(done), i+1)
			}
		}
	})
}

func TestAttempt_KeepsTheFirstCauseBeforeItsEnd(t *testing.T) {
	first, second := errors.New("first"), errors.New("second")
	var canceled, ended Attempt[int]
	ctx := canceled.Start(t.Context(), Leased)
	canceled.Cancel(first)
	canceled.Cancel(second)
	if !errors.Is(canceled.Cause(), first) || !errors.Is(context.Cause(ctx), first) {
		t.Errorf("cause %v, of the context %v", canceled.Cause(), context.Cause(ctx))
	}
	ended.Start(t.Context(), Leased)
	ended.End()
	if ended.Cancel(first) || ended.Cause() != nil {
		t.Error("an attempt was canceled after its end")
	}
}
