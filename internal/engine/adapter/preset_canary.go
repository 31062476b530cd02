// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
)

// canariesOff reports whether the operator has turned canaries off.
func (a *attached) canariesOff() bool { return a.limits.CanaryEvery < 0 }

// needsNoCanary reports whether canaries are off, or a client's success stands in for one.
func (a *attached) needsNoCanary() bool {
	now := a.activity.Load()
	return a.canariesOff() || (now != nil && now.JustServed)
}

// mayNotFit reports whether a canary's error may only mean that the model does not understand it.
func (a *attached) mayNotFit(err error) bool {
	now := a.activity.Load()
	return now != nil && !now.CanaryCounts && tracker.IsErrorResponse(err)
}

// validateOwnCanary checks Canary.Path and Canary.Body.
func (c Config) validateOwnCanary() error {
	path := c.Canary.Path
	if path == "" {
		if c.Canary.Body != "" {
			return errors.New("canary.body needs canary.path, such as /predict")
		}
		return nil
	}
	if _, err := url.ParseRequestURI(path); err != nil || !strings.HasPrefix(path, "/") {
		return fmt.Errorf("canary.path %q must be a path such as /predict", path)
	}
	if target, err := url.Parse(c.Target); err != nil || (target.Scheme != "http" && target.Scheme != "https") {
		return fmt.Errorf("canary.path needs a server that is checked over HTTP, and this one of kind %s is not: "+
			"use kind http, or remove canary.path", c.Kind)
	}

	// A server would reject each canary, or fail on it.
	body := strings.TrimSpace(c.Canary.Body)
	if strings.HasPrefix(body, "{") && !json.Valid([]byte(body)) {
		return errors.New(`canary.body is not valid JSON: write it like '{"input": 1}'`)
	}
	return nil
}

// openOwnCanary opens the client that sends the request of Canary.Path.
func (c Config) openOwnCanary() (preset.Server, error) {
	return preset.Open(KindHTTP, preset.Config{
		Target:     c.Target,
		Timeout:    c.limits().Idle,
		CAFile:     c.CAFile,
		ServerName: c.ServerName,
		KeyFile:    c.KeyFile,
		CanaryPath: c.Canary.Path,
		CanaryBody: c.Canary.Body,
	})
}

// canarySender returns the client whose Canary method tests the server.
func (a *attached) canarySender() preset.Server {
	if a.ownCanary != nil {
		return a.ownCanary
	}
	return a.server
}

// hasCanary reports whether there is a canary for any model.
func (a *attached) hasCanary() bool {
	p, err := preset.Find(a.cfg.Kind)
	return a.ownCanary != nil || err != nil || p.Canary != "" // an unknown kind is the caller's own Config.Server
}

// verify sends a canary and returns an error only if that proves that the server cannot serve.
func (a *attached) verify(ctx context.Context) error {
	if a.canariesOff() {
		return nil
	}
	return a.proof(a.runCanary(ctx, whenBusy, a.canarySender().Canary))
}

// excuse says when a canary that waits behind the work of clients is given up without blame.
type excuse int

const (
	// whenBusy needs only that the server shows such work.
	whenBusy excuse = iota
	// whenProgressing also needs its engine to be seen making steps.
	whenProgressing
)

// runCanary runs a canary and tells the tracker of it. It returns preset.ErrBusy if that is excused.
func (a *attached) runCanary(ctx context.Context, excuse excuse, canary func(context.Context) error) error {
	a.probing.Add(1)
	defer a.probing.Add(-1)

	// The canary races with the wait for its excuse.
	awaitExcuse := a.awaitBusy
	if a.ownCanary != nil {
		awaitExcuse = a.awaitOwnCanaryExcused
	}
	call, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if awaitExcuse(call, excuse) {
			cancel(preset.ErrBusy)
		}
	})
	err := canary(call)
	abandoned := err != nil && call.Err() != nil
	cancel(nil)
	wg.Wait()

	// The engine may go on working on one that was abandoned.
	if abandoned {
		a.abandoned.Add(1)
	}

	// A server may also give the canary up by itself.
	excused := abandoned && errors.Is(context.Cause(call), preset.ErrBusy)
	serverTimedOut := !abandoned && errors.Is(err, context.DeadlineExceeded)
	activity := a.activity.Load()
	timedOutWhileBusy := serverTimedOut && activity != nil && activity.Busy
	if excused || excuse == whenBusy && timedOutWhileBusy {
		return preset.ErrBusy
	}
	a.tested.Store(&err)
	return err
}

// awaitBusy waits until the server is busy, and makes steps or (for whenBusy) has used half of
// the time that ctx has left. It allows two intervals for an error response, and returns false if
// ctx ends.
func (a *attached) awaitBusy(ctx context.Context, excuse excuse) bool {
	end, _ := ctx.Deadline() // every canary has one
	half := time.Now().Add(time.Until(end) / 2)
	var last *tracker.Activity
	for retry.Sleep(ctx, a.cfg.Interval) == nil {
		now := a.activity.Load()
		busy := now != nil && last != nil && now.Busy
		if busy && (now.Advances > last.Advances || (excuse == whenBusy && !time.Now().Before(half))) {
			return true
		}
		last = now
	}
	return false
}

// awaitOwnCanaryExcused is awaitBusy for the request of Canary.Path, which may take longer than a
// promotion has, even in an idle server. So it needs no sign of other work, and Watch is left to
// find a hang. A response to a client counts as a step. So does work on a client's request, after
// half of the time, because that request may take longer than ctx has.
func (a *attached) awaitOwnCanaryExcused(ctx context.Context, excuse excuse) bool {
	work := func() evidence.Work {
		if a.cfg.Work == nil {
			return evidence.Work{}
		}
		return a.cfg.Work()
	}
	before := work()
	end, _ := ctx.Deadline() // every canary has one
	half := time.Now().Add(time.Until(end) / 2)

	for retry.Sleep(ctx, a.cfg.Interval) == nil {
		now := work()
		if now.Output != before.Output {
			return true
		}
		working := now.Busy && !now.Stalled && now.CPU != evidence.CPUIdle
		if (working || excuse == whenBusy) && !time.Now().Before(half) {
			return true
		}
	}
	return false
}

// ownCanaryNeedsLonger reports whether the request of Canary.Path passed its last health check, but
// so slowly that it may not end before ctx does. It needs time for two, because it may have to wait
// for a canary of Watch.
func (a *attached) ownCanaryNeedsLonger(ctx context.Context) bool {
	end, _ := ctx.Deadline() // every canary has one
	took := time.Duration(a.canaryTook.Load())
	return a.ownCanary != nil && 2*took > time.Until(end)
}

// confirmIdle checks a server whose counters show no work, because a hung engine may show none
// either. If no canary is possible, the counters are trusted.
func (a *attached) confirmIdle(ctx context.Context) bool {
	if a.canariesOff() {
		return true
	}
	err := a.canarySender().Canary(ctx)
	return err == nil || errors.Is(err, preset.ErrUnsupported) || a.nothingToLoad(ctx, a.probe(ctx), nil)
}
