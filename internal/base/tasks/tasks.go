// SPDX-License-Identifier: Apache-2.0

// Package tasks runs the long-lived goroutines of a node. A task belongs to the node or to the
// leader, and is critical or optional. An optional task that returns an error or panics is
// restarted with backoff and reported as a problem. It cannot stop the node or another task, and
// the end of a term does not wait for it. Panics in goroutines that a task starts itself are not
// caught.
package tasks

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// Class says when a task runs and what its failure means.
type Class struct{ leader, optional bool }

var (
	// NodeCritical runs as long as the node does. Its error stops the node.
	NodeCritical = Class{}
	// NodeOptional runs as long as the node does, and is restarted if it fails.
	NodeOptional = Class{optional: true}
	// LeaderCritical runs in each term that the node leads. Its error restarts all leader tasks.
	LeaderCritical = Class{leader: true}
	// LeaderOptional runs in each term that the node leads, and is restarted if it fails.
	LeaderOptional = Class{leader: true, optional: true}
)

const (
	// An optional task is restarted after firstDelay, doubled for each failure up to maxDelay.
	firstDelay, maxDelay = time.Second, time.Minute
	// recoveredAfter is how long a restarted task must run until its failures are forgotten.
	recoveredAfter = time.Minute
	// stopTimeout is how long an optional task may take to return after its context has ended.
	stopTimeout = 2 * time.Second
)

// List holds the tasks of one node.
type List struct {
	log   *slog.Logger
	tasks []*task
	// optional counts the goroutines of optional tasks.
	optional sync.WaitGroup
}

type task struct {
	Class
	name string
	run  func(context.Context) error
	// running is full during a call of an optional task: calls never overlap, even across terms.
	running chan struct{}
	// failure is the last error, until the task has recovered. hung is set if it outlasts
	// stopTimeout.
	failure atomic.Pointer[string]
	hung    atomic.Bool
}

// New returns an empty list.
func New(log *slog.Logger) *List { return &List{log: log} }

// Add registers a task. It must precede all other methods. run must return when its context ends.
// Returning nil earlier means that it is done: permanently, or for this term if it is a leader
// task.
func (l *List) Add(class Class, name string, run func(context.Context) error) {
	l.tasks = append(l.tasks, &task{Class: class, name: name, run: run, running: make(chan struct{}, 1)})
}

// StartNode starts the node tasks, which run until ctx ends, and passes the error of each critical
// one to fail. wait returns once all tasks have, but abandons optional ones after stopTimeout.
func (l *List) StartNode(ctx context.Context, fail func(error)) (wait func()) {
	critical := l.start(ctx, false, fail)
	return func() {
		critical.Wait()
		stopped := make(chan struct{})
		go func() {
			l.optional.Wait()
			close(stopped)
		}()
		select {
		case <-stopped:
		case <-time.After(stopTimeout):
		}
	}
}

// RunLeader runs the leader tasks of one term, until ctx ends or a critical one fails. It waits for
// the critical tasks only.
func (l *List) RunLeader(ctx context.Context) error {
	term, end := context.WithCancelCause(ctx)
	defer end(nil)
	critical := l.start(term, true, end)
	<-term.Done()
	critical.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(term)
}

func (l *List) start(ctx context.Context, leader bool, fail func(error)) *sync.WaitGroup {
	var critical sync.WaitGroup
	for _, t := range l.tasks {
		switch {
		case t.leader != leader:
		case t.optional:
			l.optional.Go(func() { l.supervise(ctx, t) })
		default:
			critical.Go(func() {
				if err := t.run(ctx); err != nil && ctx.Err() == nil {
					fail(fmt.Errorf("%s: %w", t.name, err))
				}
			})
		}
	}
	return &critical
}

// supervise runs an optional task until it is done or ctx ends.
func (l *List) supervise(ctx context.Context, t *task) {
	select {
	case t.running <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() {
		t.failure.Store(nil)
		<-t.running
	}()
	backoff := retry.Backoff{First: firstDelay, Max: maxDelay}
	for ctx.Err() == nil {
		err := l.attempt(ctx, t, &backoff)
		if err == nil || ctx.Err() != nil {
			return
		}
		delay := backoff.Next()
		text := err.Error()
		t.failure.Store(&text)
		l.log.Warn("optional task failed; will restart it", "task", t.name, "error", err, "delay", delay)
		_ = retry.Sleep(ctx, delay)
	}
}

// attempt calls a task once and waits for it, however long that takes.
func (l *List) attempt(ctx context.Context, t *task, backoff *retry.Backoff) error {
	result := make(chan error, 1)
	go func() {
		err := errors.New("its goroutine exited")
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("panic: %v", p)
				l.log.Error("optional task panicked", "task", t.name, "panic", p, "stack", string(debug.Stack()))
			}
			result <- err
		}()
		err = t.run(ctx)
	}()
	defer t.hung.Store(false)
	var overdue <-chan time.Time
	ended := ctx.Done()
	recovered := time.After(recoveredAfter)
	for {
		select {
		case err := <-result:
			return err
		case <-recovered:
			t.failure.Store(nil)
			backoff.Reset()
		case <-ended:
			ended = nil
			overdue = time.After(stopTimeout)
		case <-overdue:
			t.hung.Store(true)
			l.log.Warn("optional task does not stop; continuing without it", "task", t.name)
		}
	}
}

// Problems says, by name, what is wrong with each optional task that is failing or does not stop.
func (l *List) Problems() map[string]string {
	lines := map[string]string{}
	for _, t := range l.tasks {
		if t.hung.Load() {
			lines[t.name] = fmt.Sprintf("its optional task %q does not stop, "+
				"and cannot run again until it does: restart the node if this persists",
				t.name)
		} else if failure := t.failure.Load(); failure != nil {
			lines[t.name] = fmt.Sprintf("its optional task %q failed and is being retried: %.512q", t.name, *failure)
		}
	}
	return lines
}
