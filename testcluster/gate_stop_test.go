// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

// A stopping node lets a stream through its gate run long after the handover, up to the stop
// timeout.
func TestStop_GateFinishesItsStreams(t *testing.T) {
	t.Parallel()
	for timeout, whole := range map[time.Duration]bool{time.Minute: true, 20 * time.Second: false} {
		synctest.Test(t, func(t *testing.T) {
			s := &textServers{tb: t, events: 30, pause: time.Second, servers: map[string]*httptest.Server{}}
			c := New(t, Options{Configure: func(cfg *node.Config) {
				s.configure(cfg)
				cfg.Gate.StopTimeout = timeout
			}})
			c.WaitReady()
			primary, _ := c.WaitPrimary(0)
			entry := c.Others(primary)[0]
			gate, client, streamed := entry.Node().GateAddress(), httpClient(t), make(chan error, 1)
			s.waitGates(t, []string{gate})
			client.Timeout = 0
			go func() { streamed <- s.ask(t.Context(), client, gate, "/stream", "long") }()
			wait.Until(t, Patience, func() error {
				if _, started := s.started.Load("long"); !started {
					return errors.New("the stream has not begun")
				}
				return nil
			})
			entry.Stop()
			if err := <-streamed; (err == nil) != whole {
				t.Errorf("a stream of 30 s with a stop timeout of %v: %v", timeout, err)
			}
		})
	}
}
