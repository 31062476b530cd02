// SPDX-License-Identifier: Apache-2.0

package child

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
)

// Like llama-server, this server exits only after its client has closed the open request.
func TestEnd_ClosesOpenHealthChecks(t *testing.T) {
	t.Parallel()
	s := run(t, `trap 'until [ -e $DIR/closed ]; do sleep 0.01; done; touch $DIR/clean; exit 0' TERM; `+idle, nil)
	pid(t, s.dir, "server")

	var checks atomic.Int32
	open := make(chan struct{})
	health := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if checks.Add(1) == 1 {
			close(open)
			<-r.Context().Done()
			_ = os.WriteFile(filepath.Join(s.dir, "closed"), nil, 0o600)
		}
	}))
	t.Cleanup(health.Close)
	_, found := watch(t, s, adapter.Config{
		Kind:     adapter.KindHTTP,
		Target:   health.URL,
		Interval: 20 * time.Millisecond,
		Timeout:  2 * patience,
		Killable: true,
	})

	<-open
	if err := s.End(t.Context(), patience, "test"); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(s.dir, "clean")); err != nil {
		t.Error("the server was killed:", err)
	}
	found.until(t, "ready again", 0, isReady)
}

func TestEnd_SendsOneSIGTERM(t *testing.T) {
	t.Parallel()
	received, orders, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer received.Close()
	self, _ := os.FindProcess(os.Getpid()) // as the keeper, it only gets SIGCONT
	l := newLife(self, nil, orders, nil, nil)
	close(l.gone)
	for range 2 {
		if err := l.end(t.Context(), patience); err != nil {
			t.Fatal(err)
		}
	}
	orders.Close()

	all, _ := io.ReadAll(received)
	terminate := newOrder(orderSignal, int64(syscall.SIGTERM))
	if count := bytes.Count(all, terminate[:]); count != 1 {
		t.Errorf("the server gets SIGTERM %d times", count)
	}
}
