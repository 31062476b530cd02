// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/engine/serverlog"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Released is a running server on its way to the next process of its node. Its keeper stays, so
// later releases must understand this one's orders and reports.
type Released struct {
	Keeper int
	// Command has its placeholders filled in, with the model that the other fields name.
	Command []string
	Name    string
	Version string
	Digest  string
	// LastStart is how long its start took, or 0.
	LastStart time.Duration
	// SpareGPUs are those whose locks follow the pipes.
	SpareGPUs []string
	History   serverlog.History
	// Ranks is nil for a server on one host.
	Ranks *ReleasedRanks `json:",omitempty"`
}

// Release makes Run leave a running server alone, and never start another. The server lives for as
// long as any process has the returned pipes open. It must have no lease at its keeper. If no
// server is running, the result is nil.
func (c *Child) Release() (*Released, []*os.File) {
	c.Leave()
	c.mu.Lock()
	l := c.now
	s := c.state
	lastStart := c.lastStart
	ranks := c.releasedRanks()
	c.mu.Unlock()
	if l == nil || s.Phase != Running {
		return nil, nil
	}
	_ = l.reports.SetReadDeadline(time.Now()) // interrupts follow
	select {
	case <-l.gone:
		return nil, nil
	case <-time.After(killPatience): // it has exited, and left processes that hang
		return nil, nil
	case <-l.released:
	}
	return &Released{
		Keeper:    l.keeper.Pid,
		Command:   l.command,
		Name:      s.Model.GetName(),
		Version:   s.Model.GetVersion(),
		Digest:    s.Model.GetDigest(),
		LastStart: lastStart,
		SpareGPUs: c.cfg.SpareGPUs,
		History:   c.history.History(),
		Ranks:     ranks,
	}, append([]*os.File{l.orders, l.reports, l.output}, c.gpus.handOver()...)
}

// Adopt takes over what Release returned in the previous process. Call it before Run. The server is
// restarted if keep is false, or if its command or environment has changed.
func (c *Child) Adopt(r *Released, pipes []*os.File, keep bool) error {
	keeper, err := os.FindProcess(r.Keeper)
	if err != nil {
		return fmt.Errorf("take over the model server: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.model != nil && r.Name != "" {
		c.model = &pb.ModelRef{Name: r.Name, Version: r.Version, Digest: r.Digest}
	}
	c.now = newLife(keeper, r.Command, pipes[0], pipes[1], pipes[2])
	c.set(func(s *State) { *s = State{Phase: Running, Life: 1, Model: c.model, adopted: true} })
	c.history.Adopt(r.History)
	c.noteEarlierConfinement()
	reason := ""
	c.lastStart = r.LastStart
	command, _ := c.command()
	if without, flag := withoutRetiredFlag(command); flag != "" && slices.Equal(without, r.Command) {
		command = without
		c.flagDropped = true
	}
	sameRanks := c.adoptRanks(r.Ranks)
	if !c.gpus.adopt(r.SpareGPUs, pipes[3:], c.cfg.Mark) {
		reason = "restarting the model server: its spare GPUs have changed"
	} else if !sameRanks {
		reason = "restarting the model server: its ranks or their commands have changed"
	} else if c.IsWorker() {
		return nil // it runs what its head has sent
	} else if c.gpus != nil && !c.gpus.isHeld() && c.cfg.HidesSleep {
		reason = "restarting the model server: it would not show that it is asleep"
	} else if !keep || !slices.Equal(command, r.Command) {
		reason = "restarting the model server: its command or fence has changed"
	} else if c.briefingChanged(r.Keeper) {
		reason = "restarting the model server: its group, addresses, certificate or version have changed"
	} else if names := changedVariables(r.Keeper, c.cfg.Withheld...); len(names) > 0 {
		reason = "restarting the model server: its environment has changed: " + strings.Join(names, ", ")
	}
	if reason != "" {
		c.set(func(s *State) {
			s.Phase = Ending
			s.Ordered = true
			s.reloaded = true
			s.Reason = reason
			s.Suspended = c.gpus != nil
		})
		c.log.Info(reason)
	}
	return nil
}
