// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/election"
)

// Options say what to show.
type Options struct {
	// Faults are names out of Faults().
	Faults []string
	// JSON prints one object per fault and nothing else on Out.
	JSON bool
	// Keep leaves the (last) cluster running until the context ends.
	Keep bool
	// Hanode is the program to start nodes with.
	Hanode string
	// Textserver is the model server to start; empty: the one inside Hanode.
	Textserver string
	// Hactl is the hactl named in the hints of Keep.
	Hactl string
	// Profile of timeouts.
	Profile string
	// BasePort, if not 0, is the first of twelve consecutive ports to use.
	BasePort int
	// Dir is where the scratch folder is made; empty: the system's.
	Dir string
	Out io.Writer
	Log io.Writer
}

const (
	// tokens is the length of the streamed completion.
	tokens = 240
	// pace is the time that the model takes for a token.
	pace = 15 * time.Millisecond
	// faultAt is the token at which something is broken.
	faultAt = 80
	// lead is how many more tokens the model may generate until the fault has happened.
	lead = 20
	// runTimeout ends a run that is stuck. A run normally takes about ten seconds.
	runTimeout = 10 * time.Minute
	// callTimeout bounds one attempt of a call.
	callTimeout = 10 * time.Second
	// logLines is how much of each process's output a failed run shows.
	logLines = 12
)

const terms = `Each of three hosts runs a model server, and beside it a hastate node.
  primary  the model server that takes requests; the others are standbys
  leader   the node that the nodes have elected to choose the primary
  lease    the primary's right to serve, which expires unless its node renews it
  gate     the proxy that moves a running request to the next primary
Lines with > are the response, from a toy model.

`

const nextStep = `
Next: add --keep to explore this cluster with hactl and the dashboard.
Then run your own model with "hactl up": see docs/getting-started.md.
`

// errTooSlow ends a run that was spoiled by failovers that the demo did not cause.
var errTooSlow = errors.New("this machine missed the timeouts of the profile")

var errInterrupted = errors.New("interrupted: all demo processes were stopped")

// Result is what one fault showed.
type Result struct {
	Fault string `json:"fault"`
	// Milliseconds from the fault: until the cluster had decided that the primary was lost, until
	// the grant, until the new primary served. For kill-leader until a new leader was there:
	// primaryship does not move. For kill-each-host, they are of the first kill.
	DetectedMillis int64 `json:"detected_ms"`
	GrantedMillis  int64 `json:"granted_ms"`
	ServingMillis  int64 `json:"serving_ms"`
	// ClientGapMillis is the longest time without a token after the fault.
	ClientGapMillis int64 `json:"client_gap_ms"`
	// Lost and Repeated count tokens, by comparing with the completion that an
	// undisturbed model gives.
	Lost        int    `json:"lost"`
	Repeated    int    `json:"repeated"`
	EpochBefore uint64 `json:"epoch_before"`
	EpochAfter  uint64 `json:"epoch_after"`
}

// Check says what a result must not show.
func (r Result) Check() error {
	var errs []error
	if r.Lost != 0 || r.Repeated != 0 {
		errs = append(errs, fmt.Errorf("fault %s: %d tokens lost, %d repeated", r.Fault, r.Lost, r.Repeated))
	}
	if r.Fault == "kill-leader" && r.EpochAfter != r.EpochBefore {
		errs = append(errs, fmt.Errorf("fault %s: the loss of the Raft leader caused a failover (epoch %d to %d)",
			r.Fault, r.EpochBefore, r.EpochAfter))
	}
	if r.Fault != "kill-leader" && r.EpochAfter <= r.EpochBefore {
		errs = append(errs, fmt.Errorf("fault %s: no new epoch (%d to %d)", r.Fault, r.EpochBefore, r.EpochAfter))
	}
	return errors.Join(errs...)
}

// Run shows each fault on a cluster of its own and leaves nothing behind, unless
// asked to keep the last one.
func Run(ctx context.Context, o Options) error {
	if o.Keep && o.JSON {
		return errors.New("keep and json cannot be combined: keep is interactive")
	}
	for _, f := range o.Faults {
		if _, ok := faults[f]; !ok {
			return fmt.Errorf("unknown fault %q: use one of %s, or all", f, strings.Join(Faults(), ", "))
		}
	}
	fmt.Fprint(o.narration(), terms)
	var errs []error
	for i, fault := range o.Faults {
		keep := o.Keep && i == len(o.Faults)-1
		err := runOne(ctx, o, fault, keep)
		if errors.Is(err, errTooSlow) {
			fmt.Fprintf(o.Log, "\n%v %s: starting again with --profile wan\n\n", errTooSlow, o.Profile)
			o.Profile = election.Wan.Name
			err = runOne(ctx, o, fault, keep)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", fault, err))
			if ctx.Err() != nil {
				break
			}
		}
	}
	if len(errs) == 0 && !o.Keep {
		fmt.Fprint(o.narration(), nextStep)
	}
	return errors.Join(errs...)
}

// narration is where the text for people goes.
func (o Options) narration() io.Writer {
	if o.JSON {
		return io.Discard
	}
	return o.Out
}

// runOne starts a cluster, shows one fault and ends the cluster.
func runOne(ctx context.Context, o Options, fault string, keep bool) (err error) {
	dir, err := os.MkdirTemp(o.Dir, "hanode-demo-")
	if err != nil {
		return fmt.Errorf("create a temporary directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	c, err := newCluster(o, dir, faults[fault])
	if err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, c.stop())
		if err != nil && ctx.Err() == nil && !errors.Is(err, errTooSlow) {
			fmt.Fprintln(o.Log, c.Logs(logLines))
		}
	}()
	timed, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	result, err := show(timed, c, fault)
	if err != nil && ctx.Err() != nil {
		return errInterrupted // the rest is only what that looks like from inside
	}

	// Slowness can end a response or move the primary, but it never excuses a wrong response.
	spoiled := err != nil || result.Check() != nil && result.Lost+result.Repeated == 0
	if spoiled && c.handovers.Load() > c.planned.Load() && o.Profile != election.Wan.Name {
		return errTooSlow
	}
	if err != nil {
		return err
	}

	if o.JSON {
		if err := json.NewEncoder(o.Out).Encode(result); err != nil {
			return fmt.Errorf("print the result: %w", err)
		}
	}
	c.timeline.say("\n%d tokens streamed, tokens lost %d, repeated %d", tokens, result.Lost, result.Repeated)
	c.timeline.say("changes of primary: %d; longest pause from a fault: %d ms",
		c.handovers.Load(), result.ClientGapMillis)
	if err := result.Check(); err != nil {
		return err
	}
	if keep {
		return c.keep(ctx)
	}
	return nil
}

// show is the demo itself.
func show(ctx context.Context, c *cluster, fault string) (Result, error) {
	r := Result{Fault: fault}
	c.timeline.say("%s: starting three hosts (%s profile) in %s", fault, c.options.Profile, c.dir)
	c.limit.raise(cmp.Or(c.fault.at, faultAt) + lead)
	if err := c.start(ctx); err != nil {
		return r, err
	}
	if err := allowFailovers(ctx, c); err != nil {
		return r, err
	}
	if err := c.fault.prepare(ctx, c); err != nil {
		return r, err
	}
	primary, epoch, err := c.AwaitPrimary(ctx, 0)
	if err != nil {
		return r, err
	}
	r.EpochBefore = epoch
	c.timeline.say("%s is primary, %s is the leader; streaming %d tokens", primary.ID, c.leader(ctx), tokens)
	stopWatch := c.watch(ctx)
	defer stopWatch()

	s := newStream(c)
	if err := c.streamWithFault(ctx, s); err != nil {
		return r, err
	}
	_, r.EpochAfter, err = c.AwaitPrimary(ctx, c.fault.newEpochAfter(r.EpochBefore))
	if err != nil {
		return r, err
	}
	r.ClientGapMillis = s.gap().Milliseconds()
	r.Lost, r.Repeated, err = s.compare()
	if err != nil {
		return r, err
	}
	err = c.phases(ctx, &r, cmp.Or(s.firstResume, r.EpochAfter), c.timeline.faultedAt())
	return r, err
}

// streamWithFault runs the stream, and the fault beside it. It returns the first error of either.
func (c *cluster) streamWithFault(ctx context.Context, s *stream) error {
	ctx, c.fail = context.WithCancelCause(ctx)
	defer c.fail(nil)
	inject := func() {
		c.ExpectExits()
		err := c.fault.inject(ctx, c)
		if err == nil {
			err = c.allow(ctx, tokens)
		}
		if err != nil {
			c.fail(err)
		}
	}
	run := s.run
	if c.fault.gated {
		run = s.runThroughGate
	}
	var background sync.WaitGroup
	err := run(ctx, func(received int) {
		if received == cmp.Or(c.fault.at, faultAt) {
			background.Go(inject)
		}
		if received == c.limit.current() && received < tokens {
			c.timeline.event("the demo pauses the model until its next step is done")
		}
	})
	if err != nil {
		c.fail(err)
	}
	background.Wait()
	return context.Cause(ctx)
}

// Faults are the names of what can be broken, in the order of All.
func Faults() []string {
	return []string{
		"kill-model", "kill-host", "kill-host-gate", "kill-each-host", "hang-model", "kill-leader", "switchover",
	}
}

// ParseFaults turns a flag into names.
func ParseFaults(s string) ([]string, error) {
	if s == "all" {
		return Faults(), nil
	}
	names := strings.Split(s, ",")
	for _, n := range names {
		if !slices.Contains(Faults(), n) {
			return nil, fmt.Errorf("unknown fault %q: use %s, or all", n, strings.Join(Faults(), ", "))
		}
	}
	return names, nil
}
