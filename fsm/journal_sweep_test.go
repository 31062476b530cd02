// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestSweep_ASurveyLastsForSeveralFlushes, while its survivors are written again or deleted, and
// their entries become those of other sessions.
func TestSweep_ASurveyLastsForSeveralFlushes(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 3))
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.flushStep = 64 << 10
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	const ids = 4 * chunkEntries
	model, lasted := map[string]string{}, 0
	for round := range 60 {
		var cmds []*pb.Command
		for range ids / 8 {
			id := fmt.Sprint(rnd.IntN(ids))
			if rnd.IntN(4) == 0 {
				delete(model, id)
				cmds = append(cmds, sessions(opDelete(deletion("g", id))))
				continue
			}
			model[id] = strings.Repeat(fmt.Sprint(round, id), 40)
			cmds = append(cmds, put("g", id, model[id]))
		}
		must(t, m, cmds...)
		before := m.journal
		flush(t, m)
		checkJournal(t, m, before)
		if m.journal.surveyed == before.surveyed && len(m.journal.survivors) < len(before.survivors) {
			lasted++
		}
	}
	if lasted == 0 {
		t.Error("no flush has used the survey of another: this shows nothing")
	}
	if got := listed(t, m); !maps.Equal(got, model) {
		t.Errorf("%d sessions, want %d", len(got), len(model))
	}
}

// TestSweep_AFileOfFewBlocks: a survey reaches those of its own flush, and must end there.
func TestSweep_AFileOfFewBlocks(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.flushStep = flushStep
	m := open(t, options)
	defer func() { closeMachine(t, m) }()
	for round := range 30 {
		must(t, m, put("g", "hot", strings.Repeat("v", 5000)), put("g", fmt.Sprint(round), "stays"))
		before := m.journal
		flush(t, m)
		checkJournal(t, m, before)
	}
	if got := listed(t, m); len(got) != 31 {
		t.Errorf("%d sessions", len(got))
	}
}

// checkSurvivors: they have each record once that counts in the blocks that were surveyed.
func checkSurvivors(t *testing.T, j *journal, x *index) {
	t.Helper()
	times := map[placement]int{}
	for _, p := range j.survivors {
		times[p]++
	}
	for n := uint32(1); n <= x.used; n++ {
		if p := (placement{n, x.at(n).place}); p.block != 0 && p.block < j.surveyed && times[p] != 1 {
			t.Errorf("the survey below block %d has %+v %d times", j.surveyed, p, times[p])
		}
	}
}

// TestSweep_FindsThatABlockIsGone, and does not go on as if nothing had counted there.
func TestSweep_FindsThatABlockIsGone(t *testing.T) {
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	options.Halt = func(error) {}
	m := open(t, options)
	defer func() { _ = m.Close() }() // it halted
	must(t, m, put("g", "lost", "x"))
	flush(t, m)
	err := m.db.Update(func(tx *bolt.Tx) error {
		return tx.Bucket(bucketNames[state.TableSessions]).Delete(numberBytes(m.index.at(1).block))
	})
	for i := 0; i < 10 && err == nil; i++ {
		must(t, m, put("g", "other", strings.Repeat("v", 500)))
		err = m.flush()
	}
	if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "is missing") {
		t.Errorf("%v", err)
	}
}

// TestSweep_FindsDamageWhereNothingCounts: a node that went on could not start again.
func TestSweep_FindsDamageWhereNothingCounts(t *testing.T) {
	for name, damage := range map[string]func(number, block []byte){
		"number":   func(number, _ []byte) { number[2] ^= 1 },
		"checksum": func(_, block []byte) { block[len(block)-1] ^= 1 },
	} {
		t.Run(name, func(t *testing.T) {
			options := quiet(filepath.Join(memoryDir(t), "state.db"))
			options.Halt = func(error) {}
			m := open(t, options)
			defer func() { _ = m.Close() }() // it halted
			write := func() error {
				must(t, m, put("g", "hot", strings.Repeat("v", 500)))
				return m.flush()
			}
			err := errors.Join(write(), m.db.Update(func(tx *bolt.Tx) error {
				blocks := tx.Bucket(bucketNames[state.TableSessions])
				k, v := blocks.Cursor().First()
				number, block := slices.Clone(k), slices.Clone(v)
				damage(number, block)
				return errors.Join(blocks.Delete(k), blocks.Put(number, block))
			}))
			for i := 0; i < 10 && err == nil; i++ {
				err = write()
			}
			if !errors.Is(err, ErrDamaged) {
				t.Errorf("%v", err)
			}
		})
	}
}

// TestSurvey_OfManySmallSessions is of fewer blocks, and has all of those.
func TestSurvey_OfManySmallSessions(t *testing.T) {
	const sessions, perBlock = 3 * maxSurvivors, 2000
	x := newIndex()
	for i, at := range rand.Perm(sessions) {
		x.at(x.add(fmt.Sprint(i))).place = place{
			block:  uint64(1 + at/perBlock),
			offset: uint32(at % perBlock),
			bytes:  1,
		}
	}
	j := &journal{next: 2 + sessions/perBlock}
	(&journalWriter{before: j, next: j, lock: &sync.Mutex{}, entries: x.entries}).survey(1)
	if n := len(j.survivors); n < maxSurvivors/4 || n > maxSurvivors {
		t.Errorf("%d survivors", n)
	}
	checkSurvivors(t, j, x)
}

// BenchmarkSweep flushes sessions of 1 KiB to a file that is as large as it gets. Written at
// random, a fifth of the oldest block still counts; in turn, nothing does. It reports the processor
// time of the flushes alone.
func BenchmarkSweep(b *testing.B) {
	const sessions, perFlush = 300_000, 10_000
	value := strings.Repeat("v", 1024)
	for _, order := range []string{"random", "in-turn"} {
		b.Run(order, func(b *testing.B) {
			m := open(b, Options{Path: filepath.Join(b.TempDir(), "state.db"), FlushInterval: time.Hour})
			defer func() { closeMachine(b, m) }()
			written := 0
			write := func() (flushing time.Duration) {
				cmds := make([]*pb.Command, perFlush)
				for i := range cmds {
					id := written % sessions
					written++
					if written > sessions && order == "random" {
						id = rand.IntN(sessions)
					}
					cmds[i] = put("g", fmt.Sprintf("session-%07d", id), value)
				}
				must(b, m, cmds...)
				before := processorTime(b)
				flush(b, m)
				return processorTime(b) - before
			}
			for written < 3*sessions {
				write()
			}
			var used time.Duration
			for b.Loop() {
				used += write()
			}
			b.ReportMetric(float64(used.Nanoseconds())/float64(b.N)/perFlush, "cpu-ns/session")
		})
	}
}

func processorTime(b *testing.B) time.Duration {
	b.Helper()
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
		b.Fatal(err)
	}
	return time.Duration(t.Nano())
}
