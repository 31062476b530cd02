// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Placeholders stand in a command for the model that the server is started with.
var Placeholders = []string{"{name}", "{version}", "{digest}"}

// TakesModel reports whether a command has placeholders.
func TakesModel(command []string) bool {
	return slices.ContainsFunc(command, func(arg string) bool {
		return slices.ContainsFunc(Placeholders, func(p string) bool { return strings.Contains(arg, p) })
	})
}

// odd is what a shell could take for more than a text, if the command starts one.
var odd = regexp.MustCompile(`[^A-Za-z0-9._:/@+=-]`)

// fill puts a model into a command. What comes from the registry must not become an option or a
// command, nor lead out of the folder that the command names.
func fill(command []string, m *pb.ModelRef) ([]string, error) {
	if !TakesModel(command) {
		return command, nil
	}
	values := []string{m.GetName(), m.GetVersion(), m.GetDigest()}
	var pairs []string
	for i, p := range Placeholders {
		used := slices.ContainsFunc(command, func(arg string) bool { return strings.Contains(arg, p) })
		switch v := values[i]; {
		case !used:
			continue
		case v == "":
			return nil, fmt.Errorf("%w: the model server command uses %s, but the model has no value for it",
				hastate.ErrPrecondition, p)
		case strings.HasPrefix(v, "-") || odd.MatchString(v) || slices.Contains(strings.Split(v, "/"), ".."):
			return nil, fmt.Errorf("%w: %q cannot be substituted for %s in the model server command: "+
				"register the model under another name",
				hastate.ErrPrecondition, v, p)
		}
		pairs = append(pairs, p, values[i])
	}
	filled := make([]string, len(command))
	r := strings.NewReplacer(pairs...)
	for i, arg := range command {
		filled[i] = r.Replace(arg)
	}
	return filled, nil
}

// checkModel returns an error unless a model can be put into the commands of all ranks.
func (cfg Config) checkModel(m *pb.ModelRef) error {
	command := cfg.Command
	for _, worker := range cfg.Workers {
		command = slices.Concat(command, worker.Command)
	}
	_, err := fill(command, m)
	return err
}

// same reports whether two references are to one version.
func same(a, b *pb.ModelRef) bool {
	return a.GetName() == b.GetName() && a.GetVersion() == b.GetVersion()
}

// Use lets every further start be one with this model. A server that runs with another is ended,
// with time for its work; nothing is left of it after a success. A command without placeholders is
// always the same.
func (c *Child) Use(ctx context.Context, m *pb.ModelRef) error {
	if !TakesModel(c.cfg.Command) {
		return nil
	}
	if err := c.cfg.checkModel(m); err != nil {
		return err
	}
	c.mu.Lock()
	c.fresh = c.fresh || !same(c.model, m)
	c.model = m
	if c.state.Suspended && c.now == nil {
		c.set(func(s *State) { s.Model = m })
	}
	other := c.now != nil && !same(c.state.Model, m)
	if c.fresh && c.state.Phase == Failed { // with the former one
		c.set(func(s *State) {
			s.Phase = Gone
			s.Reason = fmt.Sprintf("starting the model server with %s:%s", m.GetName(), m.GetVersion())
			s.Next = ""
		})
	}
	c.mu.Unlock()
	if other {
		err := c.End(ctx, c.cfg.StopTimeout, fmt.Sprintf("restarting with %s:%s", m.GetName(), m.GetVersion()))
		if err != nil {
			return err
		}
	}
	c.Again()
	return nil
}

// Load starts the server anew with a model, if its command has placeholders, and returns when it is
// READY. If that fails it is started with the former one again.
func (a *attached) Load(ctx context.Context, m *pb.ModelRef) error {
	a.loads.Add(1)
	defer a.loads.Add(-1)
	s, _ := a.child.State()
	if s.Model == nil || m == nil || same(s.Model, m) {
		if s.Suspended {
			return a.startCold(ctx, s, m)
		}
		return a.Instance.Load(ctx, m)
	}
	replaced := s.Model
	if same(a.replaced.Load(), m) {
		replaced = nil
	} else if err := checkDigest(ctx, a.child.cfg.Command, m); err != nil {
		return err
	}
	if err := a.child.CheckRestart(ctx); err != nil {
		return fmt.Errorf("%w: %w", hastate.ErrPrecondition, err)
	}
	a.replaced.Store(replaced)
	err := a.child.Use(ctx, m)
	if err == nil {
		a.child.resume()
		err = a.awaitReady(ctx, m)
	}
	if err == nil {
		return nil
	}
	back, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.child.cfg.StopTimeout+killPatience)
	defer cancel()
	if again := a.child.Use(back, s.Model); again != nil {
		return fmt.Errorf("start the model server with %s:%s: %w, and restoring the previous model failed: %w",
			m.GetName(), m.GetVersion(), err, again)
	}
	return fmt.Errorf("start the model server with %s:%s: %w", m.GetName(), m.GetVersion(), err)
}

// awaitReady waits until what was started with a model can serve, or is given up.
func (a *attached) awaitReady(ctx context.Context, m *pb.ModelRef) error {
	watch, enough := context.WithCancel(ctx)
	defer enough()
	var last adapter.Status
	_ = a.Watch(watch, func(st adapter.Status) {
		if watch.Err() != nil {
			return
		}
		last = st
		if st.State == pb.InstanceState_INSTANCE_STATE_FAILED || st.Stopped || isReadyWith(st, m) {
			enough()
		}
	})
	s, _ := a.child.State()
	why := strings.TrimSuffix(last.Reason, s.Next) // it gets the former model now, and this is read later
	if last.Stopped {                              // a spare whose start has failed
		why = s.Reason
	}
	switch {
	case isReadyWith(last, m):
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("the model server is not READY: %s: %w", why, ctx.Err())
	}
	return fmt.Errorf("%w: %s", hastate.ErrPrecondition, why)
}

func isReadyWith(st adapter.Status, m *pb.ModelRef) bool {
	return st.State == pb.InstanceState_INSTANCE_STATE_READY && same(st.Model, m)
}
