// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Standby is what a model server does while another instance is the primary.
type Standby string

// The values of Config.Standby.
const (
	// StandbyHot keeps the model loaded. The empty value means the same.
	StandbyHot Standby = "hot"
	// StandbySleep has the server free its accelerator memory. The preset must support that.
	StandbySleep Standby = "sleep"
	// StandbyCold stops the server. The adapter must own the process and implement Suspender.
	StandbyCold Standby = "cold"
)

// A suspended standby has the state WARM and one of these reasons.
const (
	ReasonAsleep = "sleeping standby: the model server wakes on promotion"
	ReasonCold   = "cold standby: the model server starts on promotion"
)

// ReasonSpare begins the reason of a server on spare GPUs. Its state is WARM unless it serves.
const ReasonSpare = "spare GPU "

// sleepTimeout bounds falling asleep and waking, which copy the model to and from host memory.
const sleepTimeout = 3 * time.Minute

// Suspender is an Instance that can give up its accelerator while it is a standby.
type Suspender interface {
	// Suspend puts the server to sleep or stops it. Watch then reports WARM, and Load resumes it.
	Suspend(ctx context.Context) error
}

// Suspends reports whether a standby in this mode is put to sleep or stopped.
func (s Standby) Suspends() bool { return s == StandbySleep || s == StandbyCold }

// Suspended returns the mode of an instance whose record shows a suspended standby, or "". A spare
// that does not serve counts as cold.
func Suspended(in *pb.Instance) Standby {
	switch code := condition.Of(in); {
	case in.GetState() != pb.InstanceState_INSTANCE_STATE_WARM:
	case code == condition.Asleep:
		return StandbySleep
	case code == condition.Cold, in.GetSpareState() != "":
		return StandbyCold
	case in.Code == nil:
		// Until the cluster has feature level 4, an election must allow for the slowest wake-up.
		return StandbyCold
	}
	return ""
}

func (c Config) validateStandby() error {
	const command = "let hanode start the server: hanode run ... -- COMMAND"
	switch c.Standby {
	case "", StandbyHot:
	case StandbyCold:
		if !c.Killable {
			return fmt.Errorf("standby mode cold needs the model server's command: %s", command)
		}
	case StandbySleep:
		if p, err := preset.Find(c.Kind); c.Server == nil && (err != nil || !p.SleepsOnRequest()) {
			return fmt.Errorf(
				"a server of kind %s cannot be put to sleep (see 'hactl preset list'): use standby mode hot or cold",
				c.Kind,
			)
		}
		if kinds.Of(c.Kind).HidesSleep && !c.Killable {
			return fmt.Errorf("a server of kind %s does not report that it is asleep, "+
				"so a restarted node could not wake it: for standby mode sleep, %s",
				c.Kind, command)
		}
	default:
		return fmt.Errorf("unknown standby mode %q: use %s, %s or %s",
			string(c.Standby), StandbyHot, StandbySleep, StandbyCold)
	}
	return nil
}

// Suspend implements Suspender for StandbySleep.
func (a *attached) Suspend(ctx context.Context) error {
	if a.cfg.Standby != StandbySleep {
		return fmt.Errorf("instance %s has standby mode %s, but its adapter cannot stop the server",
			a.cfg.Target, a.cfg.Standby)
	}
	a.worked.Store(nil)
	err := a.transition(ctx, func(ctx context.Context) error {
		a.slept.Store(true)
		return a.server.Sleep(ctx)
	})
	if err != nil {
		why := "standby mode is sleep, but the model server stays awake: " + err.Error()
		a.sleepFailure.Store(&why)
	} else {
		a.sleepFailure.Store(nil)
	}
	return a.told("sleep", err)
}

// wake makes a sleeping server READY.
func (a *attached) wake(ctx context.Context) error {
	if a.cfg.Standby != StandbySleep {
		return a.told("wake up", a.server.Wake(ctx))
	}
	return a.told("wake up", a.transition(ctx, a.server.Wake))
}

// transition runs Sleep or Wake while Watch sends no health check and no canary. Either may
// generate a token, which crashes an engine whose memory is released.
func (a *attached) transition(ctx context.Context, change func(context.Context) error) error {
	a.checks.Lock()
	defer a.checks.Unlock()
	ctx, cancel := context.WithTimeout(ctx, sleepTimeout)
	defer cancel()
	return change(ctx)
}

// explainSleep says why a standby in StandbySleep is asleep, or why it is not.
func (a *attached) explainSleep(st Status) Status {
	if a.cfg.Standby != StandbySleep || st.Role == pb.Role_ROLE_PRIMARY {
		return st
	}
	if why := a.sleepFailure.Load(); st.State == pb.InstanceState_INSTANCE_STATE_WARM {
		st.Code = condition.Asleep
		st.Reason = ReasonAsleep
	} else if why != nil && st.State == pb.InstanceState_INSTANCE_STATE_READY {
		st.Reason = text(*why)
	}
	return st
}
