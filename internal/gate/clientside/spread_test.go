// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const urgentChat = `{"priority":-1}`

// countingServer is a vLLM with four slots, whose chats run until finish receives a value.
type countingServer struct {
	chats, urgent atomic.Int64
	finish        chan struct{}
}

func (s *countingServer) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	switch r.URL.Path {
	case "/metrics":
		panic(http.ErrAbortHandler) // only status has its gauges
	case gatetest.ChatPath:
		if string(body) == urgentChat {
			s.urgent.Add(1)
		}
		s.chats.Add(1)
		defer s.chats.Add(-1)
		select {
		case <-s.finish:
		case <-r.Context().Done():
		}
	}
}

func (s *countingServer) status() serverside.InstanceStatus {
	chats := int(s.chats.Load())
	return serverside.InstanceStatus{Steps: uint64(time.Now().Unix()), Running: min(chats, 4), Queued: max(0, chats-4)}
}

// startTwoServers returns two such servers, and a function that sends chats through a third gate.
func startTwoServers(t *testing.T) (servers [2]*countingServer, send func(count int, body string)) {
	t.Helper()
	names := []string{"n1", "n2"}
	pooled := func(c *proxy.Config) {
		c.Balance = proxy.BalanceSpread
		c.Members = func(string) []string { return names }
	}
	w := gatetest.NewWorld(t)
	for i, name := range names {
		server := &countingServer{finish: make(chan struct{})}
		servers[i] = server
		w.Add(name, server, pooled, gatetest.OfKind("vllm"), func(c *proxy.Config) {
			c.Instances[0].Kind = "vllm"
			c.Instances[0].Capacity = 4
			c.Instances[0].Status = server.status
		})
	}
	entry := w.Add("entry", nil, pooled, gatetest.OfKind("vllm"))
	wait.Elapse(10 * time.Second) // the gates poll each other

	return servers, func(count int, body string) {
		for range count {
			gatetest.Visit(t, entry).Send(gatetest.RawRequest("POST", gatetest.ChatPath, body))
			wait.Elapse(10 * time.Millisecond)
		}
	}
}

func TestQueue_ABurstOfUrgentRequestsUsesAllServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers, send := startTwoServers(t)
		send(12, "{}")
		wait.Elapse(2 * time.Second)
		servers[0].finish <- struct{}{}
		wait.Elapse(50 * time.Millisecond)

		send(6, urgentChat)
		if first, second := servers[0].urgent.Load(), servers[1].urgent.Load(); first != 3 || second != 3 {
			t.Errorf("the servers have %d and %d urgent requests", first, second)
		}
	})
}
