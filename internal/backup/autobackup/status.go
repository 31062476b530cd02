// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/lineage"
	"github.com/hastate/hastate/internal/status/problem"
)

// slowAfter is how long a backup may make no progress, or run past the start of the next, before
// status reports it.
const slowAfter = 15 * time.Second

// status is what the scheduler reports.
type status struct {
	// term ends with the leadership; nil before the first.
	term context.Context //nolint:containedctx // only watched
	// last is the newest good backup, or zero if none is known.
	last      backupstore.Backup
	failure   error
	retention error
	// rivals lists the clusters whose backups compete with this one's.
	rivals string
	// abandoned lists those of them that ended before this one began.
	abandoned string
	// surveyed are the clusters that had a finished backup at the last survey.
	surveyed lineage.Clusters
	members  memberStores
	// unshared lists the members that do not see the last backup.
	unshared string
	// access is the result of a follower's last check of the store, and accessSince the start of a
	// running one.
	access      error
	accessSince time.Time

	// started is zero between attempts.
	started time.Time
	// moved is when the attempt last made progress.
	moved time.Time
	step  string
	done  int64
	total int64

	taken     int
	unchanged int
	failures  int
}

func (st status) leading() bool { return st.term != nil && st.term.Err() == nil }

func (s *Scheduler) update(change func(*status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.status)
}

func (s *Scheduler) current() status {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status
}

func (s *Scheduler) progress(step string, done, total int64) {
	s.update(func(st *status) {
		st.step = step
		st.done = done
		st.total = total
		st.moved = time.Now()
	})
}

func newProblem(code problem.Code, format string, args ...any) problem.Problem {
	return problem.New(code, problem.Subject{}, format, args...)
}

// Problems returns those for the node's status.
func (s *Scheduler) Problems() (problems []problem.Problem) {
	st := s.current()
	if !st.leading() {
		return s.accessProblems(st)
	}
	last := "no good backup is known"
	if !st.last.Current.IsZero() {
		last = fmt.Sprintf("the last good backup is %v old", max(0, time.Since(st.last.Current)).Round(time.Second))
	}
	switch {
	case st.failure != nil:
		problems = append(problems, newProblem(problem.BackupsFailing,
			"backups to %s fail and are being retried (%s): %q", s.plan.store, last, st.failure))
	case !st.started.IsZero() && (time.Since(st.moved) > slowAfter || time.Since(s.plan.next(st.started)) > slowAfter):
		problems = append(problems, newProblem(problem.BackupSlow,
			"the backup to %s is slow (%s): it is at step %q after %v",
			s.plan.store, last, st.step, time.Since(st.started).Round(time.Second)))
	}
	if s.awaitsRestore(st) {
		problems = append(problems, newProblem(problem.BackupsNotRestored,
			"this cluster began empty, but %s has the backups of an older one: cluster %s", s.plan.store, st.abandoned).
			Fix("if that is lost data, run 'hactl backup restore --cluster ID' before applications write more; "+
				"otherwise give this cluster its own location, or run 'hactl backup delete --cluster ID'"))
	}
	if st.retention != nil {
		problems = append(problems, newProblem(problem.BackupsNotPruned,
			"old backups cannot be removed from %s: %q", s.plan.store, st.retention))
	}
	return problems
}

// awaitsRestore reports whether the cluster seems to replace a lost one, whose data it lacks.
func (s *Scheduler) awaitsRestore(st status) bool { return st.abandoned != "" && !s.source.Restored() }

func (s *Scheduler) noteRivals(heads lineage.Clusters, own string) {
	began := time.Now()
	if c := heads.Find(own); c != nil {
		began = c.Backups[len(c.Backups)-1].Created
	}
	rivals := heads.Filter(func(c *lineage.Cluster) bool { return c.ID != own })
	s.update(func(st *status) {
		st.rivals = rivals.String()
		st.abandoned = rivals.EndedBefore(began).String()
	})
}

// Warnings is like Problems, for what does not stop backups.
func (s *Scheduler) Warnings() (lines []string) {
	st := s.current()
	if !st.leading() {
		return nil
	}
	if st.rivals != "" && !s.awaitsRestore(st) {
		lines = append(lines, fmt.Sprintf("%s or another member's store also has backups that this cluster does not "+
			"continue, so a restore would wait for a choice: cluster %s: "+
			"if that is lost data, run 'hactl backup restore --cluster ID'; "+
			"otherwise give each cluster its own location, or run 'hactl backup delete --cluster ID'",
			s.plan.store, st.rivals))
	}
	if st.unshared != "" {
		lines = append(lines, fmt.Sprintf("the leader's backups in %s are not visible on %s, "+
			"so they may be lost with its host: mount the same share on all hosts",
			s.plan.store, st.unshared))
	}
	if w := s.plan.store.Warning(); w != "" {
		lines = append(lines, w)
	}
	return lines
}

var (
	ageDesc = prometheus.NewDesc("hastate_backup_age_seconds",
		"Time since the newest good backup last matched the state; +Inf if none is known. Only on the leader.", nil,
		nil)
	configuredDesc = prometheus.NewDesc(
		"hastate_backup_configured",
		"1 if this node would take scheduled backups as the leader.",
		nil,
		nil,
	)
	bytesDesc = prometheus.NewDesc(
		"hastate_backup_bytes",
		"Stored size of the newest good backup. Only on the leader.",
		nil,
		nil,
	)
	backupsDesc = prometheus.NewDesc(
		"hastate_backups_total",
		"Backups by result: taken, or skipped because the state was unchanged.",
		[]string{"result"},
		nil,
	)
	failuresDesc = prometheus.NewDesc(
		"hastate_backup_failures_total",
		"Failed attempts to take a backup or remove old ones, and backups found corrupt.",
		nil,
		nil,
	)
)

// Describe implements prometheus.Collector.
func (*Scheduler) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{ageDesc, configuredDesc, bytesDesc, backupsDesc, failuresDesc} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (s *Scheduler) Collect(ch chan<- prometheus.Metric) {
	if s.plan == nil {
		ch <- prometheus.MustNewConstMetric(configuredDesc, prometheus.GaugeValue, 0)
		return
	}
	ch <- prometheus.MustNewConstMetric(configuredDesc, prometheus.GaugeValue, 1)
	st := s.current()
	ch <- prometheus.MustNewConstMetric(backupsDesc, prometheus.CounterValue, float64(st.taken), "taken")
	ch <- prometheus.MustNewConstMetric(backupsDesc, prometheus.CounterValue, float64(st.unchanged), "unchanged")
	ch <- prometheus.MustNewConstMetric(failuresDesc, prometheus.CounterValue, float64(st.failures))
	if st.leading() {
		ch <- prometheus.MustNewConstMetric(ageDesc, prometheus.GaugeValue, st.age())
		ch <- prometheus.MustNewConstMetric(bytesDesc, prometheus.GaugeValue, float64(st.last.Bytes))
	}
}

func (st status) age() float64 {
	if st.last.Current.IsZero() {
		return math.Inf(1)
	}
	return max(0, time.Since(st.last.Current).Seconds())
}
