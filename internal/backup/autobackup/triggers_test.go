// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (w *world) purge() {
	w.purges.Add(1)
	retry.Wake(w.purged)
	w.change(time.Second)
}

func TestEvents_AreBackedUpWithoutDisplacingTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{Keep: 4})
		_, depose := w.lead()
		w.change(time.Hour)
		for range 5 {
			w.purge()
		}
		w.has(6, 5, 1, 0)
		depose()
		w.purge()
		s, _ := w.lead()
		w.has(7, 6, 1, 0)
		s.Trigger()
		w.change(time.Second)
		w.has(8, 7, 1, 0)
		for range 30 {
			w.purge()
		}
		elapse(triggerInterval)
		if st := s.current(); st.last.Index != 38 || st.taken > triggerBurst+3 {
			t.Errorf("%d backups, the last at %d", st.taken, st.last.Index)
		}
	})
}

func TestRehearsalInTheSameStore_IsOutdatedAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{})
		s, _ := w.lead()
		elapse(time.Minute)
		rehearsal := newWorld(t, w.settings)
		rehearsal.cluster = "copy"
		rehearsal.summary = &pb.BackupSummary{
			Sessions:  7,
			Ancestors: []*pb.Ancestor{{ClusterId: "own", CreatedUnixMs: w.list()[0].Created.UnixMilli()}},
		}
		successor, _ := rehearsal.lead()
		if got := successor.Warnings(); got != nil {
			t.Errorf("a predecessor is reported: %q", got)
		}
		elapse(15 * time.Second)
		w.has(0, 0)
		got := s.Warnings()
		if len(got) != 1 || !strings.Contains(got[0], `"copy" (as of 2000-01-01T00:01:00Z, sessions: 7`) {
			t.Errorf("warnings: %q", got)
		}
	})
}

func TestProbe_OnlyARunningClusterAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{})
		original, depose := w.lead()
		var hasLeader atomic.Bool
		go func() { _ = original.AnswerProbes(t.Context(), hasLeader.Load) }()
		rehearsal := newWorld(t, w.settings)
		rehearsal.cluster = "copy"
		s, _ := rehearsal.lead()
		if !s.Probe(t.Context(), "own") || s.Probe(t.Context(), "../other") {
			t.Error("want an answer for the leader's cluster only")
		}
		w.has(0, 0)
		depose()
		for _, want := range []bool{true, false} {
			hasLeader.Store(want)
			if s.Probe(t.Context(), "own") != want {
				t.Errorf("a follower that has a leader (%v) answers: %v", want, !want)
			}
		}
		if left := must(filepath.Glob(w.settings.To + "/.*")); left != nil {
			t.Errorf("left in the store: %v", left)
		}
	})
}

func TestParseSchedule_Forms(t *testing.T) {
	saturday := time.Date(2000, 1, 1, 12, 0, 0, 0, time.UTC)
	for text, hours := range map[string]float64{
		"hourly":                      1,
		"Daily":                       12,
		"1w":                          36,
		"0 3 * * 7":                   15,
		"0 3 * * 5-7":                 15,
		"0 3 * * 2,7":                 15,
		"0 3 * * 2-7/2":               63,
		"CRON_TZ=Europe/Berlin daily": 11,
	} {
		if got := must(parseSchedule(text))(saturday).Sub(saturday); got.Hours() != hours {
			t.Errorf("%q: due in %v, want %d hours", text, got, int(hours))
		}
	}
	next := must(parseSchedule("1y"))
	if got := next(next(saturday)).Sub(next(saturday)); got != 365*24*time.Hour {
		t.Errorf("1y is %v", got)
	}
}

func TestUnreadableForeignManifest_DoesNotStopBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{})
		foreign := w.settings.To + "/hastate-19990101T000000.000Z-other-1-00000000.snap.zst"
		must(0, os.MkdirAll(foreign+".json", 0o700))
		must(0, os.WriteFile(foreign, nil, 0o600))
		w.lead()
		w.has(0)
	})
}

func TestNewCluster_WithOlderBackupsHasAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := newWorld(t, Settings{})
		lost.cluster = "lost"
		_, stop := lost.lead()
		stop()
		elapse(time.Minute)

		w := newWorld(t, lost.settings)
		s, _ := w.lead()
		got := s.Problems()
		if len(got) != 1 || got[0].Code != problem.BackupsNotRestored || !strings.Contains(got[0].String(), `"lost"`) {
			t.Errorf("problems: %v", got)
		}

		// It ends with the restore of any backup, and with a cluster that turns out to be running.
		w.summary = &pb.BackupSummary{Ancestors: []*pb.Ancestor{{ClusterId: "lost"}}}
		if got := s.Problems(); got != nil {
			t.Errorf("after a restore: %v", got)
		}
		w.summary = nil
		lost.lead()
		elapse(2 * time.Hour)
		if got := s.Problems(); got != nil || len(s.Warnings()) != 1 {
			t.Errorf("beside a running cluster: %v, with the warnings %q", got, s.Warnings())
		}
	})
}
