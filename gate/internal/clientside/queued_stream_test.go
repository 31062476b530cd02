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
		full    = &gate.InstanceStatus{Steps: 7, Running: 2, Queued: 1}
		crashes = scriptedAttempt{crashes: true}
		dies    = scriptedAttempt{
			reads:     time.Second,
			status:    &gate.InstanceStatus{Steps: 7, Running: 3},
			diesEarly: true,
		}
		works  = scriptedAttempt{reads: time.Second}
		queues = scriptedAttempt{reads: 30 * time.Second, status: full}
		stops  = scriptedAttempt{reads: 15 * time.Second, status: full, fallsSilent: true}
		reads  = scriptedAttempt{reads: 30 * time.Second, status: &gate.InstanceStatus{Steps: 7, Running: 3}}
	)
	type script = []scriptedAttempt
	for name, c := range map[string]struct {
		script script
		// chats is how many other requests each server has.
		chats   []int
		words   int
		seconds float64
	}{
		"a resumed stream moves to a free seat":   {script{crashes, queues, works}, []int{2, 2, 1, 1}, 2, 11},
		"also before its first word":              {script{dies, queues, works}, []int{2, 2, 1, 1}, 1, 11},
		"no seat is free":                         {script{crashes, queues}, []int{2, 2, 2, 2}, 2, 35},
		"it gets only one second attempt":         {script{crashes, queues, queues}, []int{2, 2, 1, 1}, 2, 35},
		"a later silence is raced too":            {script{crashes, stops, queues, works}, []int{2, 2, 1, 1}, 3, 28},
		"it stays where its prompt is being read": {script{crashes, reads}, []int{2, 2, 1, 1}, 2, 35},
		"a new request stays":                     {script{queues}, []int{2, 2, 1, 1}, 1, 35},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := &scriptedPool{script: c.script}
				entry := pool.start(t)
				pool.occupy(t, c.chats)

				began := time.Now()
				if words := streamWords(t, entry); words != c.words || time.Since(began).Seconds() > c.seconds {
					t.Errorf("%d words after %v", words, time.Since(began))
				}
				if attempts := int(pool.attempts.Load()); attempts != len(c.script) {
					t.Errorf("%d attempts, want %d", attempts, len(c.script))
				}
			})
		})
	}
}

// occupy gives each server a number of chats that run until the test ends.
func (p *scriptedPool) occupy(t *testing.T, chats []int) {
	t.Helper()
	var restores []func()
	for i, node := range p.nodes {
		for range chats[i] {
			gatetest.Visit(t, node).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		}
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
