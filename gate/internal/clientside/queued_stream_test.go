// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/gate/internal/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestRace_AStreamInTheQueueOfAServer(t *testing.T) {
	var (
		crashes = scriptedAttempt{crashes: true}
		works   = scriptedAttempt{reads: time.Second}
		full    = &gate.InstanceStatus{Steps: 7, Running: 1, Queued: 1}
		queues  = scriptedAttempt{reads: 30 * time.Second, status: full}
		reads   = scriptedAttempt{reads: 30 * time.Second, status: &gate.InstanceStatus{Steps: 7, Running: 2}}
	)
	for name, c := range map[string]struct {
		script []scriptedAttempt
		words  int
		within time.Duration
	}{
		"a resumed stream moves to a free server": {[]scriptedAttempt{crashes, queues, works}, 2, 16 * time.Second},
		"it gets only one second attempt":         {[]scriptedAttempt{crashes, queues, queues}, 2, 35 * time.Second},
		"it stays where its prompt is being read": {[]scriptedAttempt{crashes, reads}, 2, 35 * time.Second},
		"a new request stays":                     {[]scriptedAttempt{queues}, 1, 35 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := &scriptedPool{script: c.script}
				entry := pool.start(t)
				pool.occupy(t)

				began := time.Now()
				if words := streamWords(t, entry); words != c.words || time.Since(began) > c.within {
					t.Errorf("%d words after %v", words, time.Since(began))
				}
				if attempts := int(pool.attempts.Load()); attempts != len(c.script) {
					t.Errorf("%d attempts, want %d", attempts, len(c.script))
				}
			})
		})
	}
}

// occupy gives each server a chat that runs until the test ends.
func (p *scriptedPool) occupy(t *testing.T) {
	t.Helper()
	var restores []func()
	for _, node := range p.nodes {
		gatetest.Visit(t, node).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		wait.Elapse(time.Second)

		// The next chat must go to the next server.
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		restores = append(restores, node.Gate.Cordon(ctx, "default"))
		cancel()
	}
	for _, restore := range restores {
		restore()
	}
	wait.Elapse(5 * time.Second) // for the next reports
}
