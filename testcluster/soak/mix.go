// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/hanode/launch"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// steadySessions are written over and over, mortalSessions are those that expire, after 2 to 20
	// seconds.
	steadySessions, mortalSessions = 2000, 500
	// mixEvery is between two bursts of operations: those of one share entries of the log, as on a
	// busier cluster.
	mixEvery = 100 * time.Millisecond
	// mixValue is the size of a value in bytes.
	mixValue = 1024
	// opTimeout bounds one operation, visitEvery is between two clients that come and go.
	opTimeout, visitEvery = 15 * time.Second, 2 * time.Second
)

// mix is a load of all kinds of operations at a steady rate, on a bounded set of sessions.
type mix struct {
	c    *cluster
	done sync.WaitGroup
	// broken is closed at the first fault, which mu guards, with the times of the writes since the
	// last look.
	broken chan struct{}
	mu     sync.Mutex
	fault  error
	took   []time.Duration

	acked, expiring, reads, failed, watched, clients atomic.Int64
}

// startMix runs until ctx ends; the owner waits then.
func startMix(ctx context.Context, c *cluster, rate int) *mix {
	m := &mix{c: c, broken: make(chan struct{})}
	s := c.Client.Sessions(hastate.DefaultGroup)
	turns := make(chan struct{})
	burst := max(rate*int(mixEvery/time.Millisecond)/1000, 1)
	// They bound the operations under way: one that finds none free is left out.
	for range 2 * burst {
		m.done.Go(func() {
			value := make([]byte, mixValue)
			for range turns {
				m.note(ctx, m.operation(ctx, s, value))
			}
		})
	}
	m.done.Go(func() {
		defer close(turns)
		tick := time.NewTicker(time.Second * time.Duration(burst) / time.Duration(rate))
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			for range burst {
				select {
				case turns <- struct{}{}:
				default:
				}
			}
		}
	})
	m.done.Go(func() {
		err := s.Watch(ctx, "", 0, func(client.SessionChange) error {
			m.watched.Add(1)
			return nil
		})
		if ctx.Err() == nil {
			m.fail(fmt.Errorf("the watch ended by itself: %w", err))
		}
	})
	m.done.Go(func() { m.visits(ctx) })
	return m
}

// operation is one of the mix: of 100, 10 read, 5 delete, 5 write what expires, and 80 write.
func (m *mix) operation(ctx context.Context, s *client.Sessions, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	kind, id := rand.IntN(100), fmt.Sprintf("steady-%04d", rand.IntN(steadySessions)) //nolint:gosec // no secret
	session := &pb.Session{Id: id, Value: value}
	switch {
	case kind < 10:
		_, err := s.Get(ctx, id, pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
		m.reads.Add(1)
		return err
	case kind < 15:
		_, err := s.Delete(ctx, &pb.DeleteRequest{Id: id})
		return err
	case kind < 20:
		session.Id = fmt.Sprintf("mortal-%04d", rand.IntN(mortalSessions)) //nolint:gosec // no secret
		session.TtlMs = 2000 + rand.Uint64N(18_000)                        //nolint:gosec // no secret
		m.expiring.Add(1)
	}
	began := time.Now()
	if _, err := s.Put(ctx, &pb.PutRequest{Session: session}); err != nil {
		return err
	}
	m.acked.Add(1)
	m.mu.Lock()
	m.took = append(m.took, time.Since(began))
	m.mu.Unlock()
	return nil
}

// visits are clients that come, write, watch and go: what a node keeps of them would add up.
func (m *mix) visits(ctx context.Context) {
	tick := time.NewTicker(visitEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			m.note(ctx, m.visit(ctx))
			m.clients.Add(1)
		}
	}
}

func (m *mix) visit(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	c, err := client.Dial(client.Options{Endpoints: launch.Endpoints(m.c.Hosts), Name: "visitor"})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	s := c.Sessions(hastate.DefaultGroup)
	if _, err := s.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "visitor"}}); err != nil {
		return err
	}
	errSeen := errors.New("seen")
	err = s.Watch(ctx, "visitor", 0, func(client.SessionChange) error { return errSeen })
	if errors.Is(err, errSeen) {
		return nil
	}
	return err
}

// note counts what may happen when leadership moves; all else is a fault.
func (m *mix) note(ctx context.Context, err error) {
	switch {
	case err == nil, ctx.Err() != nil, errors.Is(err, hastate.ErrNotFound):
	case errors.Is(err, hastate.ErrNoLeader), errors.Is(err, hastate.ErrNotLeader),
		errors.Is(err, hastate.ErrOutcomeUnknown),
		errors.Is(err, context.DeadlineExceeded):
		m.failed.Add(1)
	default:
		m.fail(err)
	}
}

func (m *mix) fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.fault == nil {
		m.fault = err
		close(m.broken)
	}
}

// latencies are those of the writes since the last call, in milliseconds.
func (m *mix) latencies() (p50, p99 float64) {
	m.mu.Lock()
	took := m.took
	m.took = make([]time.Duration, 0, len(took))
	m.mu.Unlock()
	if len(took) == 0 {
		return 0, 0
	}
	slices.Sort(took)
	at := func(q float64) float64 { return float64(took[int(q*float64(len(took)-1))].Microseconds()) / 1000 }
	return at(0.5), at(0.99)
}

// wait returns the first fault when all have ended.
func (m *mix) wait() error {
	m.done.Wait()
	return m.fault
}
