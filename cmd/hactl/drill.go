// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// drillTimeout allows for two model loads: the standby's and the old primary's.
const drillTimeout = 25 * time.Minute

var drillFaults = map[string]pb.DrillFault{
	"switchover":   pb.DrillFault_DRILL_FAULT_SWITCHOVER,
	"kill-server":  pb.DrillFault_DRILL_FAULT_KILL_SERVER,
	"isolate-node": pb.DrillFault_DRILL_FAULT_ISOLATE_NODE,
}

type drillOptions struct {
	fault   string
	probe   string
	keyFile string
	model   string
	maxGap  time.Duration
	yes     bool
}

func (a *app) drillCmd() *cobra.Command {
	var o drillOptions
	cmd := &cobra.Command{
		Use:   "drill [GROUP] --fault FAULT",
		Short: "Test the failover of a live group",
		Long: `Inject a fault at a group's primary, measure the takeover, and wait until the group
is as redundant as before. This causes a short outage and needs the admin role.

  switchover    move the primary gracefully
  kill-server   SIGKILL the model server, which hanode then restarts; refused unless
                hanode started it (hanode run ... -- COMMAND)
  isolate-node  drop the node's cluster traffic and close its gate until a standby
                serves, for at most 15s or three leases, whichever is longer
  start-spares  no fault and no outage: start each of the group's spares once

A drill is refused if no standby is eligible, the quorum cannot take the fault, or
another drill is running. Once started, it continues and ends without hactl.
The default --timeout is 25m.

A --probe URL that ends in /completions gets streamed completions, and the drill fails
unless all of them survive. Any other URL gets GET requests. The probe trusts the
system's CAs and hactl's.`,
		Example: `  hactl drill --fault kill-server --probe https://gate:8443/v1/chat/completions --probe-key-file client-key
  hactl drill chat --fault switchover --probe http://127.0.0.1:8080/v1/models --max-gap 2s`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			return a.drill(cmd, group, o)
		}),
	}
	cmd.Flags().StringVar(&o.fault, "fault", "",
		"`fault` to inject: switchover, kill-server, isolate-node or start-spares")
	cmd.Flags().StringVar(&o.probe, "probe", "",
		"`URL` to request throughout the drill, to measure the gap that a client sees")
	cmd.Flags().StringVar(&o.keyFile, "probe-key-file", "", "`file` with the API key that the probe sends")
	cmd.Flags().StringVar(&o.model, "probe-model", "",
		"`model` of the probe's completions (default: the first that the server lists)")
	cmd.Flags().DurationVar(&o.maxGap, "max-gap", 0,
		"fail if the gap is longer: the probe's, or else the downtime in the history (default: no limit)")
	cmd.Flags().BoolVar(&o.yes, "yes", false, "do not prompt for confirmation")
	_ = cmd.RegisterFlagCompletionFunc(
		"fault",
		cobra.FixedCompletions(
			[]string{"switchover", "kill-server", "isolate-node", "start-spares"},
			cobra.ShellCompDirectiveNoFileComp,
		),
	)
	return cmd
}

func (a *app) drill(cmd *cobra.Command, group string, o drillOptions) error {
	o.fault = input.Keyword(o.fault)
	req := &pb.StartDrillRequest{Group: group, Fault: drillFaults[o.fault], DryRun: true}
	switch u, err := url.Parse(o.probe); {
	case req.GetFault() == pb.DrillFault_DRILL_FAULT_UNSPECIFIED && o.fault != "start-spares":
		return usagef("--fault is %q: use switchover, kill-server, isolate-node or start-spares", o.fault)
	case o.fault == "start-spares" && (o.probe != "" || o.maxGap != 0):
		return usagef("start-spares causes no gap: remove --probe and --max-gap")
	case o.fault == "start-spares":
		return a.drillSpares(cmd, group)
	case o.maxGap < 0:
		return usagef("--max-gap %v is negative", o.maxGap)
	case cmd.Flags().Changed("probe") && (err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https"):
		return usagef("--probe must be an http or https URL, such as http://127.0.0.1:8080/v1/models")
	case o.keyFile != "" && o.probe == "":
		return usagef("--probe-key-file needs --probe")
	case o.model != "" && streamBase(o.probe) == "":
		return usagef("--probe-model needs a --probe URL that ends in /completions")
	}
	prober, err := a.newProber(o)
	if err != nil {
		return err
	}
	defer prober.client.CloseIdleConnections()
	start := unary(pb.NewDrillServiceClient, pb.DrillServiceClient.StartDrill, req)
	plan, err := call(a, cmd, client.Repeatable, client.DefaultTimeout, start)
	if err != nil {
		return fmt.Errorf("cannot drill group %q: %w", group, err)
	}
	if err := a.confirm(
		o.yes,
		fmt.Sprintf("inject %s at %s, the primary of group %s (standbys: %s), which causes a short outage?",
			o.fault, plan.GetDrill().GetNodeId(), group, strings.Join(plan.GetStandbys(), ", ")),
	); err != nil {
		return err
	}
	ctx, cancel := a.within(cmd, drillTimeout)
	defer cancel()
	var stopProbe func() probeResult
	if o.probe != "" {
		if stopProbe, err = prober.start(ctx, plan.GetDrill().GetNodeId()); err != nil {
			return adviceError{
				fmt.Errorf("the probe fails before the drill: %w", err),
				"nothing was done: give --probe a gate's /v1/chat/completions or a URL that responds to GET with " +
					"2xx, and --probe-key-file if it needs a key",
			}
		}
	}
	req.DryRun = false
	req.IfEpoch = plan.GetDrill().GetEpoch()
	started, err := call(a, cmd, client.Once, client.DefaultTimeout, start)
	if err != nil {
		return fmt.Errorf("cannot drill group %q: %w", group, err)
	}
	result, err := a.awaitDrill(ctx, started.GetDrill().GetId())
	if err != nil {
		return err
	}
	var probe *probeResult
	if stopProbe != nil {
		probe = new(stopProbe())
	}
	return a.reportDrill(o, result, probe)
}

// awaitDrill polls until a drill has ended. It ignores errors, because the drill may isolate the
// node that it asks.
func (a *app) awaitDrill(ctx context.Context, id uint64) (*pb.GetDrillResponse, error) {
	defer a.tell(ctx, "for the takeover and the recovery; the drill continues if hactl exits")()
	for retry.Sleep(ctx, 100*time.Millisecond) == nil {
		attempt, cancel := context.WithTimeout(ctx, client.DefaultTimeout)
		resp, _ := callOn(attempt, a.client, client.Repeatable,
			unary(pb.NewDrillServiceClient, pb.DrillServiceClient.GetDrill, &pb.GetDrillRequest{}))
		cancel()
		d := resp.GetDrill()
		if d.GetId() == id && d.GetDone() {
			return resp, nil
		}
		if d.GetId() > id {
			return nil, &hastate.OutcomeUnknownError{
				Reason: "the drill has ended, and a newer drill has replaced its result",
			}
		}
	}
	return nil, adviceError{
		&hastate.OutcomeUnknownError{Reason: fmt.Sprintf("stopped waiting for the drill (%v)", ctx.Err())},
		"the drill continues and ends by itself: see hactl status and hactl history",
	}
}

// judgeDrill returns the gap of a finished drill, and why the drill failed, or "". probe may be
// nil.
func judgeDrill(
	result *pb.GetDrillResponse,
	probe *probeResult,
	maxGap time.Duration,
) (gap time.Duration, failure string) {
	tr := result.GetTransition()
	gap = time.Duration(tr.GetDetectMs()+tr.GetGrantMs()+tr.GetPromoteMs()+tr.GetServeMs()) * time.Millisecond
	if probe != nil {
		gap = probe.gap.Round(time.Millisecond)
	}
	failure = result.GetDrill().GetFailure()
	switch {
	case failure != "":
	case probe != nil && probe.Stream != nil && !probe.Stream.Survived:
		failure = "a stream did not survive: " + probe.Stream.Error
	case probe != nil && probe.err != nil:
		failure = fmt.Sprintf("the probe still fails after the drill: %v", probe.err)
	case maxGap > 0 && gap > maxGap:
		failure = fmt.Sprintf("the gap of %v exceeds --max-gap %v", gap, maxGap)
	}
	return gap, failure
}

func (a *app) reportDrill(o drillOptions, result *pb.GetDrillResponse, probe *probeResult) error {
	gap, failure := judgeDrill(result, probe, o.maxGap)
	d := result.GetDrill()
	tr := result.GetTransition()
	var err error
	if a.forPeople() {
		err = a.printTable(func(t table) {
			t.line("drill %s at %s in group %s", o.fault, d.GetNodeId(), d.GetGroup())
			if tr != nil {
				t.line("takeover: %s, by %s (detect %s, grant %s, promote %s, serve %s)",
					millis(d.GetTakeoverMs()), tr.GetTo(),
					millis(tr.GetDetectMs()), millis(tr.GetGrantMs()), millis(tr.GetPromoteMs()),
					millis(tr.GetServeMs()))
			}
			if d.GetFailure() == "" {
				t.line("recovery: %s until the standbys and voters were back", millis(d.GetRecoveryMs()))
			}
			if probe != nil {
				t.line("gap:      %v (%d of %d probe requests failed)", gap, probe.Failed, probe.Requests)
			} else if tr != nil {
				t.line("gap:      %v (from the history; --probe measures what a client sees)", gap)
			}
			if probe != nil && probe.Stream != nil {
				t.line("stream:   %s",
					map[bool]string{true: "survived", false: "did not survive"}[probe.Stream.Survived])
			}
			t.line("passed:   %s", yesNo(failure == ""))
		})
	} else {
		drill, drillErr := marshal(d)
		transition, transitionErr := marshal(tr)
		raw, reportErr := json.Marshal(map[string]any{
			"passed": failure == "", "failure": failure, "gap_ms": gap.Milliseconds(), "probe": probe,
			"drill": json.RawMessage(drill), "transition": json.RawMessage(transition),
		})
		if err = errors.Join(drillErr, transitionErr, reportErr); err == nil {
			err = a.printJSON(raw, false)
		}
	}
	if err == nil && failure != "" {
		return adviceError{
			fmt.Errorf("the drill failed: %s", failure),
			"see hactl status, and hactl history -o wide for the phases",
		}
	}
	return err
}
