// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
)

// reloadRig runs acceptReload. Each preparation ends with the next value sent to results.
type reloadRig struct {
	*Reloader
	requests chan reloadRequest
	own      chan struct{}
	results  chan error
	done     chan bool
}

func newReloadRig(ctx context.Context) *reloadRig {
	r := &reloadRig{
		&Reloader{log: slog.New(slog.DiscardHandler)},
		make(chan reloadRequest),
		make(chan struct{}),
		make(chan error),
		make(chan bool),
	}
	go func() {
		r.done <- r.acceptReload(ctx, r.requests, r.own, func(reloadRequest) error { return <-r.results })
	}()
	return r
}

func (r *reloadRig) request() <-chan Response {
	response := make(chan Response, 1)
	r.requests <- reloadRequest{respond: func(res Response) { response <- res }}
	return response
}

func TestAcceptReload_AnswersARequestDuringTheNodesOwnReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReloadRig(t.Context())
		r.own <- struct{}{}
		if res := <-r.request(); res.Error != alreadyReloading {
			t.Errorf("got %+v", res)
		}
		r.results <- nil
		if !<-r.done || !r.accepted.unchanged || !r.accepted.Force {
			t.Errorf("accepted %+v", r.accepted)
		}
	})
}

func TestAcceptReload_TakesTheNextRequestAfterARefusal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReloadRig(t.Context())
		first := r.request()
		r.results <- errors.New("bad configuration")
		if res := <-first; !strings.Contains(res.Error, "bad configuration") {
			t.Errorf("got %+v", res)
		}
		second := r.request()
		r.results <- nil
		if !<-r.done || r.accepted.unchanged {
			t.Errorf("accepted %+v", r.accepted)
		}
		if len(second) > 0 {
			t.Error("the reload was answered before the new process took over")
		}
	})
}

func TestAcceptReload_AnswersARequestThatAStopInterrupts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		r := newReloadRig(ctx)
		response := r.request()
		stop()
		r.results <- ctx.Err()
		if res := <-response; res.Error == "" || <-r.done {
			t.Errorf("got %+v", res)
		}
	})
}
