// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"slices"
	"strings"
	"testing"
)

// A row has one letter per Recovery, from None to ResumeAtRisk: . for Keep, and P, R, M and C
// for Postpone, Race, Move and Cut.
const (
	keep    = "......"
	cancel  = "CMMMMM"
	cut     = "CCCCCC"
	escape  = ".MMMMM"
	planned = "..MPMM"
)

// rules lists every cell that is not Keep. The first rule whose flags all apply counts.
var rules = []struct {
	event Event
	kinds []Kind
	flags string
	row   string
}{
	{LeaseEnded, []Kind{Balanced}, "survives", keep},
	{LeaseEnded, []Kind{Leased, Balanced}, "last", cut},
	{LeaseEnded, []Kind{Leased, Balanced}, "", cancel},

	{LeasePaused, []Kind{Leased}, "last", keep},
	{LeasePaused, []Kind{Leased}, "alternative", escape},

	{DrainExpired, []Kind{Balanced}, "survives", keep},
	{DrainExpired, []Kind{Leased, Balanced}, "last", cut},
	{DrainExpired, []Kind{Leased, Balanced}, "", cancel},

	{WithdrawalExpired, []Kind{Balanced}, "last", cut},
	{WithdrawalExpired, []Kind{Balanced}, "", cancel},

	{ServerFailed, []Kind{Balanced, Unleased}, "last", cut},
	{ServerFailed, []Kind{Balanced, Unleased}, "", cancel},

	{Reloading, []Kind{Leased, Balanced}, "last", cut},
	{Reloading, []Kind{Leased, Balanced}, "", "CMMCCC"},

	{Draining, []Kind{Leased}, "alternative", planned},

	{DrainingSlowly, []Kind{Leased}, "alternative", "..MPPM"},

	{Withdrawing, []Kind{Balanced}, "alternative", planned},

	{Abandoned, []Kind{Leased}, "last", cut},
	{Abandoned, []Kind{Leased}, "", cancel},

	{Overdue, []Kind{Leased}, "last", keep},
	{Overdue, []Kind{Leased}, "alternative", escape},

	{Silent, []Kind{Balanced}, "last", keep},
	{Silent, []Kind{Balanced}, "second alternative", escape},
	{Silent, []Kind{Balanced}, "racing", keep},
	{Silent, []Kind{Balanced}, "alternative", ".RRRRR"},

	{Stalled, []Kind{Balanced}, "last", keep},
	{Stalled, []Kind{Balanced}, "second alternative", escape},
	{Stalled, []Kind{Balanced}, "second", keep},
	{Stalled, []Kind{Balanced}, "racing", keep},
	{Stalled, []Kind{Balanced}, "alternative", ".RRRRR"},

	{Unreachable, []Kind{Balanced}, "racing", keep},
	{Unreachable, []Kind{Balanced}, "second", keep},
	{Unreachable, []Kind{Balanced}, "last", keep},
	{Unreachable, []Kind{Balanced}, "alternative", escape},
	{Unreachable, []Kind{Unleased}, "last", cut},
	{Unreachable, []Kind{Unleased}, "", cancel},
}

func wantedRow(e Event, s State) string {
	set := map[string]bool{
		"last":        s.LastTry,
		"alternative": s.Alternative,
		"survives":    s.SurvivesDemotion,
		"racing":      s.Racing,
		"second":      s.Second,
	}
	for _, r := range rules {
		if r.event == e &&
			slices.Contains(r.kinds, s.Kind) &&
			!slices.ContainsFunc(strings.Fields(r.flags), func(flag string) bool { return !set[flag] }) {
			return r.row
		}
	}
	return keep
}

func TestDecide_EveryCell(t *testing.T) {
	letters := map[Action]string{Keep: ".", Postpone: "P", Race: "R", Move: "M", Cut: "C"}
	for e := range Unreachable + 1 {
		for kind := range Unleased + 1 {
			for flags := range 32 {
				s := State{
					Kind:             kind,
					LastTry:          flags&1 != 0,
					Alternative:      flags&2 != 0,
					SurvivesDemotion: flags&4 != 0,
					Racing:           flags&8 != 0,
					Second:           flags&16 != 0,
				}
				want, got := wantedRow(e, s), ""
				for s.Recovery = None; s.Recovery <= ResumeAtRisk; s.Recovery++ {
					got += letters[Decide(e, s)]
				}
				if got != want {
					t.Errorf("event %d, %+v: got %s, want %s", e, s, got, want)
				}
			}
		}
	}
}
