// SPDX-License-Identifier: Apache-2.0

package vip

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// interval is the time between two checks of the address, and between two complete reports.
	interval = time.Second
	// batchTime is the shortest time between two reports to one gate.
	batchTime = 2 * time.Millisecond
	// resetRounds allows for lost packets, and for clients that learn the new holder's MAC address
	// late.
	resetRounds = 10
	// reportLifetime is longer than SDKs wait for a response.
	reportLifetime = 15 * time.Minute
	// These limit what other gates can make this one store.
	maxReports, maxClients, maxMessageBytes = 64, 1 << 17, 8 << 20
)

// Send delivers a message to Receive at another node's gate.
type Send func(ctx context.Context, node string, message []byte) error

// message lists connections to the address.
type message struct {
	// Process tells apart the processes of one node, which overlap in a reload.
	Process string
	// Complete makes Clients replace the earlier ones. Otherwise they are added.
	Complete bool
	Clients  []netip.AddrPort
}

// report is the sum of one process's messages.
type report struct {
	clients  []netip.AddrPort
	received time.Time
	// resets counts the rounds since then.
	resets int
}

// watch checks the address at each interval, and runs share for each peer.
func (a *Address) watch(ctx context.Context, send Send) {
	var senders sync.WaitGroup
	defer senders.Wait()
	process := rand.Text()
	running := map[string]context.CancelFunc{}
	warning := rate.Sometimes{Interval: time.Hour}
	for ; ctx.Err() == nil; _ = retry.Sleep(ctx, interval) {
		ip := *a.ip.Load()
		peers := a.peers()
		if orphans := a.update(ip); len(orphans) > 0 {
			if err := a.host.reset(netip.AddrPortFrom(ip, a.port), orphans); err != nil {
				warning.Do(func() {
					a.log.Warn("cannot reset the connections of the virtual address's previous holder; "+
						"their clients wait until they time out: "+
						"restart this node with CAP_NET_RAW",
						"error", err)
				})
			}
		}
		for _, node := range peers {
			if running[node] == nil {
				sending, cancel := context.WithCancel(ctx)
				running[node] = cancel
				senders.Go(func() {
					defer cancel()
					a.share(sending, send, node, process)
				})
			}
		}
		for node, cancel := range running {
			if !slices.Contains(peers, node) {
				cancel()
				delete(running, node)
			}
		}
	}
}

// update checks whether this host holds the address, and if so returns the clients to reset.
func (a *Address) update(ip netip.Addr) (orphans []netip.AddrPort) {
	held := a.host.holds(ip)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.held.Store(held)
	if !held {
		a.used = time.Time{}
	} else if len(a.clients(func(*connection) bool { return true })) > 0 {
		a.used = time.Now()
	}
	for process, r := range a.reports {
		if r.resets == resetRounds || time.Since(r.received) > reportLifetime {
			delete(a.reports, process)
		} else if held {
			r.resets++
			orphans = append(orphans, r.clients...)
		}
	}
	return orphans
}

// share reports each new connection to a node at once, and all connections at each interval. A host
// that has lost the address reports nothing: it may close connections without their clients hearing
// of it.
func (a *Address) share(ctx context.Context, send Send, node, process string) {
	var (
		reported  uint64
		completed time.Time
		// listed is set while the node may have clients on record.
		listed bool
	)
	for retry.Sleep(ctx, batchTime) == nil {
		m := message{Process: process, Complete: time.Since(completed) >= interval}
		a.mu.Lock()
		m.Clients = a.clients(func(c *connection) bool { return m.Complete || c.number > reported })
		arrived := a.arrived
		reported = a.accepted
		a.mu.Unlock()
		due := len(m.Clients) > 0
		if m.Complete {
			completed = time.Now()
			due = (due || listed) && a.host.holds(*a.ip.Load())
		}
		if due {
			encoded, _ := json.Marshal(m) // addresses always encode
			err := send(ctx, node, encoded)
			listed = len(m.Clients) > 0
			if err != nil {
				arrived = nil // wait for the next complete report
			}
		}
		_ = retry.SleepOrWake(ctx, interval-time.Since(completed), arrived)
	}
}

// Receive reads a message from another gate. sameNode says that this process has replaced that one
// in a reload.
func (a *Address) Receive(body io.Reader, sameNode bool) error {
	var m message
	if err := json.NewDecoder(io.LimitReader(body, maxMessageBytes)).Decode(&m); err != nil {
		return fmt.Errorf("read the list of connections: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	switch earlier := a.reports[m.Process]; {
	case len(m.Clients) == 0:
		delete(a.reports, m.Process)
	case sameNode:
		a.used = time.Now()
		a.inherited = time.Now()
	case earlier == nil && len(a.reports) == maxReports:
		return fmt.Errorf("%d other gates have already reported connections", maxReports)
	default:
		if earlier != nil && !m.Complete {
			m.Clients = append(earlier.clients, m.Clients...)
		}
		a.reports[m.Process] = &report{clients: m.Clients[:min(len(m.Clients), maxClients)], received: time.Now()}
	}
	return nil
}
