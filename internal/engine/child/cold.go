// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// suspend stops the server gracefully, and keeps it stopped until resume.
func (c *Child) suspend(ctx context.Context) error {
	c.update(func(s *State) { s.Suspended = true })
	c.Again() // cuts a restart delay short
	return c.End(ctx, c.cfg.StopTimeout, "it is a cold standby")
}

// resume lets a suspended server start.
func (c *Child) resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state.Suspended {
		c.set(func(s *State) {
			s.Suspended = false
			s.Reason = "starting the model server"
			s.Next = ""
		})
		c.Again()
	}
}

// awaitResume waits while the server is suspended, and returns false if ctx ends. mu must be held;
// it is released during the wait.
func (c *Child) awaitResume(ctx context.Context) bool {
	for c.state.Suspended && ctx.Err() == nil {
		c.set(func(s *State) {
			s.Phase = Gone
			s.Model = c.model
		})
		c.awaitNews(ctx)
	}
	return ctx.Err() == nil
}

// Suspend implements adapter.Suspender.
func (a *attached) Suspend(ctx context.Context) error {
	if a.child.cfg.Cold {
		return a.child.suspend(ctx)
	}
	if s, ok := a.Instance.(adapter.Suspender); ok {
		return s.Suspend(ctx)
	}
	return errors.New("the model server cannot be put to sleep")
}

// coldStatus is the status of a suspended server. Its model is the one that it would be started
// with, or else the one that it had when it last ran.
func (a *attached) coldStatus(seen adapter.Status, s State) adapter.Status {
	st := gone(seen, s)
	st.State = pb.InstanceState_INSTANCE_STATE_WARM
	st.Code = condition.Cold
	st.Reason = adapter.ReasonCold
	st.Gone = false
	st.Stopped = true
	st.Model = s.Model
	if st.Model == nil {
		st.Model = a.lastModel.Load()
	}
	return st
}

// startCold starts a suspended server and waits until it is up. Its first exit is a failure, so
// that the next candidate does not wait for a crash loop.
func (a *attached) startCold(ctx context.Context, before State, m *pb.ModelRef) error {
	a.child.resume()
	watch, enough := context.WithCancel(ctx)
	defer enough()
	var last adapter.Status
	var exited bool
	_ = a.Watch(watch, func(st adapter.Status) {
		if watch.Err() != nil {
			return
		}
		s, _ := a.child.State()
		exited = st.Gone && (s.Life > before.Life && s.Phase != Running || s.Next != "")
		last = st
		if a.child.gpus != nil { // a spare is suspended once the cause is known
			exited = st.Stopped
		}
		if exited {
			last.Reason = strings.TrimSuffix(s.Reason, s.Next)
		}
		if exited || hasModel(st.State) || st.State == pb.InstanceState_INSTANCE_STATE_LIVE {
			enough()
		}
	})
	has := last.Model.GetDigest()
	want := m.GetDigest()
	switch {
	case exited:
		return fmt.Errorf("%w: the model server exited during startup: %s", hastate.ErrPrecondition, last.Reason)
	case ctx.Err() != nil:
		return fmt.Errorf("the model server is still starting: %s: %w", last.Reason, ctx.Err())
	case last.State == pb.InstanceState_INSTANCE_STATE_READY && (has == "" || want == "" || has == want):
		return nil
	}
	return a.Instance.Load(ctx, m)
}
