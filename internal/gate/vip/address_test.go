// SPDX-License-Identifier: Apache-2.0

package vip

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

var virtual = netip.MustParseAddrPort("192.0.2.100:8443")

// fakeHost is a gate's host. Its keepalived removes the address once that is released.
type fakeHost struct {
	*Address
	net.Listener
	has, deferring, off atomic.Bool
	peer                atomic.Pointer[fakeHost]
	resetsMu            sync.Mutex
	resets              map[uint16]int
}

func (h *fakeHost) Addr() net.Addr        { return net.TCPAddrFromAddrPort(virtual) }
func (h *fakeHost) holds(netip.Addr) bool { return h.has.Load() && !h.Released() }

func (h *fakeHost) deferConnections(on bool) error {
	h.deferring.Store(on)
	return nil
}

func (h *fakeHost) reset(_ netip.AddrPort, clients []netip.AddrPort) error {
	h.resetsMu.Lock()
	defer h.resetsMu.Unlock()
	for _, client := range clients {
		h.resets[client.Port()]++
	}
	return nil
}

func newHost(t *testing.T, holder bool) *fakeHost {
	t.Helper()
	h := &fakeHost{resets: map[uint16]int{}}
	h.Address = New(h, func() []string { return []string{"peer"} }, slog.New(slog.DiscardHandler))
	h.host = h
	h.Set(virtual.Addr())
	h.has.Store(holder)
	go h.Run(t.Context(), func(_ context.Context, _ string, message []byte) error {
		if peer := h.peer.Load(); peer != nil && !h.off.Load() {
			return peer.Receive(bytes.NewReader(message), false)
		}
		return net.ErrClosed
	})
	return h
}

// client is a connection from a port, to the virtual address unless it is direct.
type client struct {
	net.Conn
	port   int
	direct bool
}

func (c client) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 9), Port: c.port} }

func (c client) LocalAddr() net.Addr {
	if c.direct {
		return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}
	}
	return net.TCPAddrFromAddrPort(virtual)
}

// pass advances the bubble's clock.
func pass(d time.Duration) {
	wait.Elapse(d)
	synctest.Wait()
}

func TestNextHolderResetsConnections(t *testing.T) {
	for _, powerCut := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			old, next := newHost(t, true), newHost(t, false)
			old.peer.Store(next)
			finished, running := old.Track(client{port: 1}), old.Track(client{port: 2})
			old.Track(client{port: 3, direct: true})
			pass(time.Hour)
			finished()
			pass(2500 * time.Millisecond)
			old.Track(client{port: 4})
			pass(2 * batchTime)
			old.off.Store(powerCut)
			old.has.Store(false)
			running() // its client does not hear of that
			pass(5 * time.Second)
			next.has.Store(true)
			pass(time.Minute)
			next.resetsMu.Lock()
			defer next.resetsMu.Unlock()
			if want := map[uint16]int{2: resetRounds, 4: resetRounds}; !maps.Equal(next.resets, want) {
				t.Errorf("power cut %t: resets by port are %v, want %v", powerCut, next.resets, want)
			}
		})
	}
}

func TestInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, true)
		expect := func(after time.Duration, want bool, when string) {
			pass(after)
			if h.InUse() != want {
				t.Errorf("%s: want %t", when, want)
			}
		}
		h.Track(client{direct: true})
		expect(time.Minute, false, "with a client of the host's own address")
		closed := h.Track(client{})
		expect(time.Hour, true, "during a long response")
		closed()
		expect(time.Minute, true, "between requests")
		expect(idleTime, false, "when idle")
		if err := h.Receive(strings.NewReader(`{"Clients": ["192.0.2.9:1"]}`), true); err != nil {
			t.Fatal(err)
		}
		expect(0, true, "with a client from before a reload")
		h.has.Store(false)
		expect(interval, false, "without the address")
	})
}

func TestRelease(t *testing.T) {
	// Times are in seconds after the stop.
	type request struct {
		start, end float64
		endless    bool
	}
	for name, test := range map[string]struct {
		requests []request
		want     []string
		released int
	}{
		"idle": {nil, nil, 0},
		"one request after another": {
			[]request{{-1, 30, false}, {30.001, 60, false}},
			[]string{"served", "deferred"},
			30,
		},
		"short ones beside a long": {
			[]request{{-1, 30, false}, {10, 12, false}, {29, 31, false}},
			[]string{"served", "served", "served"},
			31,
		},
		"overlapping long requests": {
			[]request{{-1, 30, false}, {20, 50, false}, {40, 70, false}},
			[]string{"served", "served", "refused at 50"},
			50,
		},
		"a request beyond the limit":  {[]request{{-1, 200, false}, {80, 85, false}}, []string{"cut", "served"}, 150},
		"a WebSocket holds no others": {[]request{{-1, 200, true}, {100, 101, false}}, []string{"cut", "deferred"}, 88},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, stop, got := newHost(t, true), time.Now().Add(time.Minute), make([]string, len(test.requests))
			until := func(s float64) { wait.Elapse(time.Until(stop) + time.Duration(s*float64(time.Second))) }
			var clients sync.WaitGroup
			for i, r := range test.requests {
				clients.Go(func() {
					until(r.start)
					if h.deferring.Load() {
						got[i] = "deferred"
						return
					}
					defer h.Track(client{port: i})()
					done, ok := h.Admit(t.Context(), client{port: i}, r.endless)
					defer done()
					got[i] = "served"
					if !ok {
						got[i] = fmt.Sprintf("refused at %.0f", time.Since(stop).Seconds())
					} else {
						until(r.end)
						if h.Released() {
							got[i] = "cut"
						}
					}
				})
			}
			until(0)
			h.Release(t.Context(), 150*time.Second)
			released := int(time.Since(stop).Seconds())
			clients.Wait()
			if !slices.Equal(got, test.want) || released != test.released || !h.Released() {
				t.Errorf("%s: %q, released after %d s; want %q and %d s", name, got, released, test.want, test.released)
			}
		})
	}
}

func TestRelease_WaitsForARequestFromBeforeTheFirstCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &fakeHost{}
		h.Address = New(h, nil, slog.New(slog.DiscardHandler))
		h.host = h
		h.has.Store(true)
		done, _ := h.Admit(t.Context(), client{}, false)
		running := time.AfterFunc(30*time.Second, done)
		h.Set(virtual.Addr())
		h.Release(t.Context(), 150*time.Second)
		if running.Stop() {
			t.Error("the address was released during the request")
		}
	})
}

func TestReceive_RefusesBadInput(t *testing.T) {
	a := New(&fakeHost{}, nil, nil)
	if a.Receive(strings.NewReader(`{"Clients": ["host"]}`), false) == nil {
		t.Error("a client without an IP address was accepted")
	}
	for i := range maxReports + 1 {
		err := a.Receive(strings.NewReader(fmt.Sprintf(`{"Process": "%d", "Clients": ["192.0.2.9:1"]}`, i)), false)
		if (err != nil) != (i == maxReports) {
			t.Errorf("report %d: %v", i, err)
		}
	}
}
