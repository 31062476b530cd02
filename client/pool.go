// SPDX-License-Identifier: Apache-2.0

package client

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
)

// maxLearned bounds the addresses that are kept beside the configured ones.
const maxLearned = 16

// endpoint is one node to talk to.
type endpoint struct {
	addr string
	// learned: a node told us; it may be forgotten again.
	learned bool
	conn    *grpc.ClientConn
}

// pool holds the endpoints, the one to try next first. One that failed goes to
// the end; one that was named as the leader comes to the front.
type pool struct {
	dial func(addr string) (*grpc.ClientConn, error)
	log  *slog.Logger

	mu        sync.Mutex  // guards all below
	endpoints []*endpoint // never empty until closed
	closed    bool
}

func newPool(addrs []string, dial func(string) (*grpc.ClientConn, error), log *slog.Logger) (*pool, error) {
	p := &pool{dial: dial, log: log}
	for _, addr := range addrs {
		if p.find(addr) >= 0 {
			continue
		}
		conn, err := dial(addr)
		if err != nil {
			return nil, errors.Join(err, p.close())
		}
		p.endpoints = append(p.endpoints, &endpoint{addr: addr, conn: conn})
	}
	return p, nil
}

// find returns the position of an address, or -1. mu is held, or p is not
// shared yet.
func (p *pool) find(addr string) int {
	return slices.IndexFunc(p.endpoints, func(e *endpoint) bool { return e.addr == addr })
}

// best returns the endpoint to try next.
func (p *pool) best() (*endpoint, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, hastate.ErrClosed
	}
	return p.endpoints[0], nil
}

// at returns the endpoint of an address, and learns it if it is new; nil if it is not
// usable. The order in which endpoints are tried stays.
func (p *pool) at(addr string) *endpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil
	}
	if i := p.find(addr); i >= 0 {
		return p.endpoints[i]
	}
	return p.learn(addr, len(p.endpoints))
}

func (p *pool) knows(addr string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.find(addr) >= 0
}

// drop forgets a learned address that turned out to be of no use.
func (p *pool) drop(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := p.find(addr); i >= 0 && p.endpoints[i].learned {
		p.remove(i)
	}
}

func (p *pool) size() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.endpoints)
}

// within reports whether all endpoints are among some.
func (p *pool) within(some map[*endpoint]struct{}) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !slices.ContainsFunc(p.endpoints, func(e *endpoint) bool {
		_, ok := some[e]
		return !ok
	})
}

// blame tells the pool how an endpoint failed, so that best returns another one,
// if there is another one. It reports whether the error named a leader to ask.
func (p *pool) blame(failed *endpoint, err error) bool {
	notLeader, ok := errors.AsType[*hastate.NotLeaderError](err)
	if ok && notLeader.LeaderAddress != "" && notLeader.LeaderAddress != failed.addr {
		if p.prefer(notLeader.LeaderAddress) {
			return true
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if errors.Is(err, hastate.ErrOtherCluster) {
		defer p.resolveAgain(failed)
	}
	// Only if it is still the first: others may have blamed it in the meantime.
	if !p.closed && p.endpoints[0] == failed && len(p.endpoints) > 1 {
		p.endpoints = append(p.endpoints[1:], failed)
		p.log.Debug("endpoint failed, trying the next",
			"address", failed.addr,
			"next", p.endpoints[0].addr,
			"error", err)
	}
	return false
}

// resolveAgain replaces the connection to a name that has led to another cluster: gRPC resolves
// a name again only when its connection breaks. mu is held.
func (p *pool) resolveAgain(wrong *endpoint) {
	i := slices.Index(p.endpoints, wrong)
	if _, err := netip.ParseAddrPort(wrong.addr); err == nil || i < 0 {
		return
	}
	conn, err := p.dial(wrong.addr)
	if err != nil {
		p.log.Debug("cannot redial an endpoint", "address", wrong.addr, "error", err)
		return
	}
	p.remove(i)
	p.endpoints = slices.Insert(p.endpoints, i, &endpoint{addr: wrong.addr, learned: wrong.learned, conn: conn})
}

// prefer moves an address to the front, learning it if it is new.
func (p *pool) prefer(addr string) bool {
	if checkEndpoint(addr) != nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	i := p.find(addr)
	if i < 0 {
		return p.learn(addr, 0) != nil
	}
	e := p.endpoints[i]
	p.endpoints = slices.Insert(slices.Delete(p.endpoints, i, i+1), 0, e)
	return true
}

// learn adds an endpoint at a place, nil if it cannot be used. mu is held.
func (p *pool) learn(addr string, place int) *endpoint {
	conn, err := p.dial(addr)
	if err != nil {
		p.log.Warn("a node's address is not usable", "address", addr, "error", err)
		return nil
	}
	p.forget()
	e := &endpoint{addr: addr, learned: true, conn: conn}
	p.endpoints = slices.Insert(p.endpoints, min(place, len(p.endpoints)), e)
	return e
}

// forget makes room for one more learned address: the oldest goes, but for the first of
// all, which is the one in use. mu is held.
func (p *pool) forget() {
	learned, oldest := 0, -1
	for i, e := range p.endpoints {
		if !e.learned {
			continue
		}
		learned++
		if oldest < 0 && i > 0 {
			oldest = i
		}
	}
	if learned >= maxLearned {
		p.remove(oldest)
	}
}

// remove closes an endpoint. mu is held.
func (p *pool) remove(i int) {
	if err := p.endpoints[i].conn.Close(); err != nil {
		p.log.Debug("closing a connection", "address", p.endpoints[i].addr, "error", err)
	}
	p.endpoints = slices.Delete(p.endpoints, i, i+1)
}

func (p *pool) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil
	}
	p.closed = true
	var errs []error
	for _, e := range p.endpoints {
		errs = append(errs, e.conn.Close())
	}
	p.endpoints = nil
	return errors.Join(errs...)
}
