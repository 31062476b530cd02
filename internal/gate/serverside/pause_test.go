// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestPause_HoldsBackTheRequestBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		paused, began, received := make(chan struct{}, 8), make(chan struct{}), make(chan string, 1)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.ReadFull(r.Body, make([]byte, len("before")))
			close(began)
			rest, _ := io.ReadAll(r.Body)
			received <- string(rest)
		}), func(c *proxy.Config) {
			c.Instances[0].AwaitLease = func(ctx context.Context, _ uint64) bool {
				paused <- struct{}{}
				<-ctx.Done()
				return false
			}
		})
		w.Serve(n, 7)
		body, upload := io.Pipe()
		done := make(chan struct{})
		go func() {
			defer close(done)
			n.Gate.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", body))
		}()
		_, _ = io.WriteString(upload, "before")
		<-began
		n.Lapse()
		_, _ = io.WriteString(upload, "after")
		_ = upload.Close()
		<-paused
		n.Hold(0, true)
		if got := <-received; got != "" {
			t.Errorf("the paused instance received %q", got)
		}
		<-done
	})
}

func TestPause_WebSocket(t *testing.T) {
	const frame = "\x81\x05hello"
	for name, returns := range map[string]bool{"the lease returns": true, "the lease is lost": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				paused, decided := make(chan struct{}, 16), make(chan struct{})
				n := w.Add("n1", gatetest.TakeOver, func(c *proxy.Config) {
					c.Instances[0].AwaitLease = func(ctx context.Context, _ uint64) bool {
						paused <- struct{}{}
						select {
						case <-decided:
							return returns
						case <-ctx.Done():
							return false
						}
					}
				})
				w.Serve(n, 7)
				c, err := gatetest.Dial(n.Address)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_ = c.SetDeadline(time.Now().Add(time.Minute))
				_, _ = io.WriteString(c,
					"GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				r := bufio.NewReader(c)
				res, err := http.ReadResponse(r, nil)
				if err != nil || res.StatusCode != http.StatusSwitchingProtocols {
					t.Fatal(res, err)
				}
				n.Lapse()
				_, _ = io.WriteString(c, frame)
				echoed := make(chan string, 1)
				go func() {
					got, _ := io.ReadAll(io.LimitReader(r, int64(len(frame))))
					echoed <- string(got)
				}()
				select {
				case <-paused:
				case got := <-echoed:
					t.Fatalf("no pause: the client got %q", got)
				}
				close(decided)
				if got := <-echoed; (got == frame) != returns {
					t.Errorf("the client got %q", got)
				}
			})
		})
	}
}
