// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// More connections than there may be wait until others are closed.
func TestLimited(t *testing.T) {
	const most, all = 2, 20
	inner, err := net.Listen("tcp", "127.0.0.2:0")
	if err != nil {
		t.Fatal(err)
	}
	l := newListener(inner, most)
	for range all {
		conn, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	accepted, ended := make(chan net.Conn, all), make(chan error, 1)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				ended <- err
				return
			}
			accepted <- conn
		}
	}()
	for left := all; left > 0; left-- {
		wait.Until(t, time.Minute, func() error {
			if n := len(accepted); n < min(most, left) {
				return fmt.Errorf("%d are accepted", n)
			}
			return nil
		})
		if n := len(accepted); n > most {
			t.Fatalf("%d are open", n)
		}
		conn := <-accepted
		_, _ = conn.Close(), conn.Close() // it counts once
	}
	_ = l.Close()
	if err := <-ended; !errors.Is(err, net.ErrClosed) {
		t.Errorf("it ends with %v", err)
	}
	if len(l.slots) != 0 || len(l.open) != 0 {
		t.Errorf("%d connections are counted, %d known", len(l.slots), len(l.open))
	}
}

func TestShutdown_AReloadKeepsTheConnectionOfALongResponse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	synctest.Test(t, func(t *testing.T) {
		began, clients := time.Now(), newListener(l, 1)
		s := &Server{
			HTTP:     new(http.Server),
			Requests: func() int64 { return max(0, int64(time.Minute-time.Since(began))) },
		}
		clients.slots <- struct{}{}
		s.listener.Store(clients)
		err := s.Shutdown(t.Context(), 10*time.Second, true)
		if err != nil || time.Since(began).Round(time.Second) != 70*time.Second {
			t.Errorf("connections are closed after %v: %v", time.Since(began), err)
		}
	})
}
