// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/internal/base/retry"
)

// arrivalInterval is the time between two new requests on one route.
const arrivalInterval = 10 * time.Millisecond

// Fallback measures the time from the loss of the primary's host until a gate serves a new request,
// with fallback: [standby] and without. Both routes see the same faults. o.Model is a server that takes
// its address as the last argument. dir is an empty directory.
func Fallback(ctx context.Context, o Options, dir string) (all []Comparison, err error) {
	g := gated{
		routes: fmt.Sprintf("[{path: %s, strip_path: true, fallback: [standby]}, {path: %s, strip_path: true}]", withPath, withoutPath),
		instance: func(_ *cluster, h *host) []string {
			return []string{"--instance-kind", "tcp", "--instance-target", h.ModelHTTP, "--instance-address", h.ModelHTTP, "--instance-fence", "gate"}
		},
		server: func(h *host) []string { return append(slices.Clone(o.Model), h.ModelHTTP) },
	}
	err = withGates(ctx, o, dir, g, func(c *cluster) error {
		for _, name := range []string{"host-lost", "host-hung"} {
			found := Comparison{Case: name}
			for round := range o.Rounds {
				with, without, err := c.fallbackRound(ctx, cases[name])
				if err != nil {
					return fmt.Errorf("%s, round %d: %w", name, round+1, err)
				}
				found.add(o.Progress, with, without)
			}
			all = append(all, found)
		}
		return nil
	})
	return all, err
}

func (c *cluster) fallbackRound(ctx context.Context, how fault) (with, without time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	if err := how.prepare(ctx, c); err != nil {
		return 0, 0, err
	}
	primary, before, err := c.AwaitPrimary(ctx, 0)
	if err != nil {
		return 0, 0, err
	}
	entry, epoch := c.survivor(primary), strconv.FormatUint(before, 10)
	// The fault comes at any time between two renewals.
	if err := retry.Sleep(ctx, time.Second/2+rand.N(time.Second/2)); err != nil { //nolint:gosec // not a secret
		return 0, 0, err
	}
	for _, route := range []string{withPath, withoutPath} {
		if _, err := c.untilServed(ctx, entry, route, time.Now(), func(e string) bool { return e == epoch }); err != nil {
			return 0, 0, err
		}
	}
	began := time.Now()
	if err := how.inject(ctx, c); err != nil {
		return 0, 0, err
	}
	var both errgroup.Group
	for route, took := range map[string]*time.Duration{withPath: &with, withoutPath: &without} {
		both.Go(func() (err error) {
			*took, err = c.untilServed(ctx, entry, route, began, func(e string) bool { return e != epoch })
			return err
		})
	}
	if err := both.Wait(); err != nil {
		return 0, 0, err
	}
	return with, without, c.repair(ctx)
}

// untilServed sends new requests at a fixed rate, without waiting for earlier ones. It returns the time
// from began to the first complete response whose X-HA-Epoch is accepted.
func (c *cluster) untilServed(ctx context.Context, h *host, route string, began time.Time, accept func(epoch string) bool) (time.Duration, error) {
	var requests sync.WaitGroup
	defer requests.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tick := time.NewTicker(arrivalInterval)
	defer tick.Stop()
	served := make(chan time.Duration)
	for {
		requests.Go(func() {
			res, err := c.complete(ctx, h, route, `{"prompt":"a","max_tokens":1}`)
			if err != nil {
				return
			}
			_, err = io.Copy(io.Discard, res.Body)
			if errors.Join(err, res.Body.Close()) == nil && accept(res.Header.Get("X-Ha-Epoch")) {
				select {
				case served <- time.Since(began):
				case <-ctx.Done():
				}
			}
		})
		select {
		case took := <-served:
			return took, nil
		case <-ctx.Done():
			return 0, fmt.Errorf("wait for a response on %s: %w", route, ctx.Err())
		case <-tick.C:
		}
	}
}
