// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
)

func TestCheckAccess_ReportsOnAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{})
		s := New(must(NewPlan(w.settings, backupstore.Config{}, "data")), w, slog.New(slog.DiscardHandler))
		if err := os.WriteFile(w.settings.To, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		go func() { _ = s.CheckAccess(t.Context()) }()
		synctest.Wait()
		if got := s.Problems(); len(got) != 1 || !strings.Contains(got[0].Evidence, "would fail with this node") {
			t.Errorf("with a file in place of the directory: %q", got)
		}
		if err := os.Remove(w.settings.To); err != nil {
			t.Fatal(err)
		}
		elapse(accessEvery)
		got, left := s.Problems(), must(os.ReadDir(w.settings.To))
		if got != nil || len(left) > 0 {
			t.Errorf("after the fix: problems %q, files %v", got, left)
		}
	})
}

func TestWarnings_UnsharedDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, depose := newWorld(t, Settings{}).lead()
		defer depose()
		last := s.current().last
		for _, step := range []struct {
			after time.Duration
			want  string
		}{{0, ""}, {shareDelay + time.Second, "not visible on n3,"}} {
			elapse(step.after)
			s.noteUnshared(last, memberStores{
				listed:  []string{"n2", "n3"},
				holders: map[string][]string{last.Name: {"n2"}},
			})
			got := strings.Join(s.Warnings(), "")
			if !strings.Contains(got, step.want) || step.want == "" && got != "" {
				t.Errorf("after %v: %q", step.after, got)
			}
		}
	})
}
