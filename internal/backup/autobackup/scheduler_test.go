// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// elapse advances the clock and lets the scheduler finish what is due.
func elapse(d time.Duration) {
	wait.Elapse(d)
	synctest.Wait()
}

// world is a cluster's state and its backup directory. It runs in a bubble, whose clock starts at
// midnight.
type world struct {
	t        *testing.T
	cluster  string
	settings Settings
	revision atomic.Uint64
	hang     atomic.Bool
	purges   atomic.Uint64
	purged   chan struct{}
	summary  *pb.BackupSummary
}

func newWorld(t *testing.T, s Settings) *world {
	t.Helper()
	if s.To == "" {
		s.To = filepath.Join(t.TempDir(), "backups")
	}
	return &world{t: t, cluster: "own", settings: s, purged: make(chan struct{}, 1)}
}

func (w *world) ClusterID() string { return w.cluster }

func (w *world) Restored() bool { return len(w.summary.GetAncestors()) > 0 }

func (w *world) Fingerprint(context.Context) (string, error) {
	return fmt.Sprint(w.revision.Load()), nil
}

func (w *world) Milestone() (string, <-chan struct{}) { return fmt.Sprint(w.purges.Load()), w.purged }

func (w *world) Save(ctx context.Context, out io.Writer, _ string) error {
	if w.hang.Load() {
		<-ctx.Done()
	}
	r := w.revision.Load()
	h := snapshot.NewHeader(snapshot.Stream{ClusterID: w.cluster, Index: r, Revision: r, Size: 5}, true, time.Now(),
		"test")
	h.Summary = w.summary
	_, err := snapshot.WriteArchive(out, h, strings.NewReader("state"))
	return err
}

// lead starts a leader and lets it do what is due.
func (w *world) lead() (s *Scheduler, depose func()) {
	s = New(must(NewPlan(w.settings, backupstore.Config{}, "data")), w, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(w.t.Context())
	go func() { _ = s.Run(ctx) }()
	synctest.Wait()
	return s, func() {
		cancel()
		synctest.Wait()
	}
}

func (w *world) change(after time.Duration) {
	w.revision.Add(1)
	elapse(after)
}

func (w *world) list() []backupstore.Backup {
	return must(must(backupstore.Open(backupstore.Config{Location: w.settings.To})).List(w.t.Context(), w.cluster))
}

// has checks the revisions of all listed backups, newest first.
func (w *world) has(want ...uint64) {
	w.t.Helper()
	var got []uint64
	for _, b := range w.list() {
		got = append(got, b.Index)
	}
	if !slices.Equal(got, want) {
		w.t.Fatalf("at %v, the store has revisions %v, want %v", time.Now().UTC(), got, want)
	}
}

func TestLeaderChange_NeitherRepeatsNorSkips(t *testing.T) {
	for _, every := range []string{"1h", "0 * * * *"} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, Settings{Every: every})
			_, depose := w.lead()
			w.change(30 * time.Minute)
			depose()
			_, depose = w.lead()
			w.has(0)
			elapse(30 * time.Minute)
			w.has(1, 0)
			depose()
			w.change(70 * time.Minute) // no leader at the full hour
			w.lead()
			w.has(2, 1, 0)
		})
	}
}

func TestUnchangedState_KeepsTheBackupCurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{MaxAge: 150 * time.Minute})
		_, depose := w.lead()
		elapse(10*time.Hour + time.Minute)
		w.has(0)
		depose()
		s, depose := w.lead()
		if age := s.current().age(); age != 60 {
			t.Errorf("the next leader reports an age of %v s, want 60", age)
		}
		w.change(2 * time.Hour)
		w.has(1, 0)
		elapse(time.Hour)
		w.has(1)
		depose()
		w.settings.Recipients = []string{must(age.GenerateX25519Identity()).Recipient().String()}
		w.lead()
		elapse(time.Hour)
		if !w.list()[0].Encrypted {
			t.Error("a new recipient caused no new backup")
		}
	})
}

func TestRetention_RemovesOnlyItsOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other := newWorld(t, Settings{})
		other.cluster = "own-predecessor"
		_, depose := other.lead()
		depose()
		w := newWorld(t, Settings{To: other.settings.To, Keep: 2})
		const interrupted = "hastate-19991231T230000.000Z-own-0-00000000.snap.zst"
		for name, content := range map[string]string{
			"notes.txt":          "",
			"hastate-notes.json": "",
			"hastate-19990101T000000.000Z-own-0-11111111.snap.zst": "copied by hand",
			interrupted + ".json":      `{"status": "incomplete", "name": "` + interrupted + `"}`,
			"." + interrupted + "-123": "half",
		} {
			must(0, os.WriteFile(filepath.Join(w.settings.To, name), []byte(content), 0o600))
		}
		w.lead()
		_, depose = w.lead() // a deposed leader that does not know yet
		for range 4 {
			w.change(time.Hour)
			good := slices.DeleteFunc(w.list(), func(b backupstore.Backup) bool { return b.Status != backupstore.Good })
			if len(good) < 2 {
				t.Errorf("two leaders left only %+v", good)
			}
		}
		depose()
		w.change(time.Hour)
		other.has(0)
		list := w.list()
		if len(list) != 3 ||
			list[0].Revision != 5 ||
			list[1].Status != backupstore.Good ||
			list[2].Status != backupstore.Unverified {
			t.Errorf("left: %+v", list)
		}
		if files := must(os.ReadDir(w.settings.To)); len(files) != 3+2+4 {
			t.Errorf("want the foreign files and three backups with manifests: %v", files)
		}
	})
}

func TestExpired_KeepsTheCheckedBackupAndNewerOnes(t *testing.T) {
	p := &Plan{Keep: 1, MaxAge: time.Second}
	list := []backupstore.Backup{
		{Name: "c", Status: backupstore.Good},
		{Name: "b", Status: backupstore.Good},
		{Name: "a", Status: backupstore.Good},
	}
	if got := p.expired(list, "b", time.Now()); len(got) != 1 || got[0].Name != "a" {
		t.Errorf("removes %v", got)
	}
	if got := p.expired(list, "gone", time.Now()); len(got) != 0 {
		t.Errorf("without a checked backup, removes %v", got)
	}
}

func TestExpired_TwoLeadersLeaveEnough(t *testing.T) {
	p := &Plan{Keep: 2}
	list := []backupstore.Backup{
		{Name: "c", Status: backupstore.Good},
		{Name: "b", Status: backupstore.Incomplete},
		{Name: "a", Status: backupstore.Good},
	}
	removed := p.expired(list, "c", time.Now())
	list[1].Status = backupstore.Good // the other leader finishes before anything is removed
	removed = append(removed, p.expired(list, "b", time.Now())...)
	if len(removed) != 1 {
		t.Errorf("the leaders remove %v, want one of the three", removed)
	}
}

func TestCorruptNewestBackup_IsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{Keep: 1})
		s, _ := w.lead()
		first := w.list()[0]
		must(0, os.WriteFile(filepath.Join(w.settings.To, first.Name), make([]byte, first.Bytes), 0o600))
		elapse(time.Hour)
		if list := w.list(); len(list) != 1 || list[0].Name == first.Name || s.current().failures != 1 {
			t.Errorf("%d failures, and the store has %+v", s.current().failures, list)
		}
	})
}

func TestFailure_IsReportedAndRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, Settings{Timeout: time.Minute})
		w.hang.Store(true)
		s, depose := w.lead()
		says := func(want string) {
			t.Helper()
			got := strings.Join(problem.Lines(s.Problems()), "\n")
			if !strings.Contains(got, want) || want == "" && got != "" {
				t.Fatalf("problems: %q, want %q", got, want)
			}
		}
		says("")
		elapse(30 * time.Second)
		says("is slow")
		elapse(30 * time.Second)
		says("--backup-timeout")
		if st := s.current(); st.failures != 1 || !math.IsInf(st.age(), 1) {
			t.Errorf("%d failures, age %v", st.failures, st.age())
		}
		w.hang.Store(false)
		elapse(firstRetry)
		says("")
		w.has(0)
		w.hang.Store(true)
		w.change(time.Hour + time.Minute)
		says("the last good backup is 1h1m0s old")
		w.has(0)
		depose()
		says("")
	})
}

func TestNewPlan_Refuses(t *testing.T) {
	dir := t.TempDir()
	data, link := filepath.Join(dir, "data"), filepath.Join(dir, "link")
	must(0, errors.Join(os.Mkdir(data, 0o700), os.Symlink(data, link)))
	for _, c := range []struct {
		Settings
		want string
	}{
		{Settings{Every: "1h"}, "add --backup-to"},
		{Settings{To: "nas:/backups"}, "another host"},
		{Settings{To: "root@nas:backups"}, "another host"},
		{Settings{To: "file://nas/backups"}, "without a host"},
		{Settings{To: "file://" + data}, "inside the data directory"},
		{Settings{To: data}, "inside the data directory"},
		{Settings{To: link + "/new/backups"}, "inside the data directory"},
		{Settings{To: dir, Keep: -1}, "negative"},
		{Settings{To: dir, Every: "0s"}, "at least 1s"},
		{Settings{To: dir, Every: "@every -1h"}, "at least 1s"},
		{Settings{To: dir, Every: "often"}, "cron expression"},
		{Settings{To: dir, Every: "TZ=UTC"}, "cron expression"},
		{Settings{To: dir, Every: "0 0 30 2 *"}, "no date"},
	} {
		_, err := NewPlan(c.Settings, backupstore.Config{}, data)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v, want %q", c.Settings, err, c.want)
		}
	}
	p := must(NewPlan(Settings{To: data + "-backups", Every: "@daily"}, backupstore.Config{}, data))
	if got := p.next(time.Unix(0, 0).In(time.FixedZone("", 3600))); got.Unix() != 86400 {
		t.Errorf("@daily is not in UTC: %v", got)
	}
}

func TestSparing_StopsBeforeTheDiskIsFull(t *testing.T) {
	full, checks := errors.New("full"), 0
	w := &sparing{w: io.Discard, room: func(int64) error {
		checks++
		if checks > 1 {
			return full
		}
		return nil
	}}
	chunk := make([]byte, roomEvery)
	must(w.Write(chunk))
	must(w.Write(chunk))
	if _, err := w.Write(chunk); !errors.Is(err, full) {
		t.Fatal(err)
	}
}
