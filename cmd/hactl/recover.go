// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/sockets"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// planTimeout is how long an endpoint has to ask all members.
const planTimeout = 20 * time.Second

func (a *app) recoverCmd() *cobra.Command {
	var yes, dryRun bool
	cmd := &cobra.Command{
		Use: "recover", Short: "Make the survivors of a lost quorum a working cluster",
		Long: `Make the surviving nodes a working cluster after most voters are permanently lost.
The survivors keep running, with their data directories and flags. If only replicas
survive, they become the voters.

The newest log among the survivors wins. Writes that reached only the lost members
are lost. All other members are removed, and are refused if they come back.

Make sure that they are off. If they are only cut off, they may keep serving a second
primary until they reach a survivor.

The command refuses while a quorum is reachable. It waits out the longest lease, and
needs free disk space for twice the state. If it is interrupted, run it again.
The default --timeout is 10m.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.recoverQuorum(cmd, yes, dryRun) },
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "confirm that the lost members are off, without a prompt")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the plan, but change nothing")
	return cmd
}

func (a *app) recoverQuorum(cmd *cobra.Command, yes, dryRun bool) error {
	if _, err := a.connect(); err != nil { // checks the endpoints and the TLS settings
		return err
	}
	plan, endpoint, err := a.planRecovery(cmd)
	if err != nil {
		return err
	}
	if a.forPeople() || dryRun || plan.GetRefusal() != "" {
		if err := a.print(plan, func(t table) { recoveryLines(t, plan, dryRun) }); err != nil {
			return err
		}
	}
	if plan.GetRefusal() != "" {
		return fmt.Errorf("nothing was changed: %s", plan.GetRefusal())
	}
	if dryRun {
		return nil
	}
	if !a.forPeople() { // otherwise, the plan has shown them
		for _, warning := range plan.GetWarnings() {
			a.notef("warning: %s", warning)
		}
	}
	var lost []string
	for _, m := range plan.GetLost() {
		lost = append(lost, m.GetNodeId())
	}
	err = a.confirm(
		yes,
		fmt.Sprintf("are all other members (%s) off? They will be removed, and writes that only they have will be lost",
			cmp.Or(listed(lost), "none")),
	)
	if err != nil {
		return err
	}
	ctx, cancel := a.within(cmd, archiveTimeout)
	defer cancel()
	defer a.tell(ctx, "for the old leases to expire and the survivors to elect a leader")()
	resp, err := callRecovery(ctx, a, endpoint, pb.RecoveryServiceClient.Recover, &pb.RecoverRequest{
		Survivors: survivorIDs(plan),
	})
	const again = "run it again; if it had finished, it reports that a quorum is reachable"
	if cause := hastate.FromStatus(err); errors.Is(cause, hastate.ErrOutcomeUnknown) {
		return adviceError{cause, again}
	}
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled {
		return adviceError{
			&hastate.OutcomeUnknownError{
				Reason: "the recovery was interrupted, " +
					"so the survivors may serve nothing and refuse the old members until it is finished: " +
					status.Convert(err).Message(),
			},
			again,
		}
	}
	if err != nil {
		return hastate.FromStatus(err)
	}
	resp.GetPlan().Warnings = plan.GetWarnings()
	return a.print(resp.GetPlan(), func(t table) {
		t.line("recovered from the log of %s; the voters are %s",
			resp.GetPlan().GetSurvivors()[0].GetNodeId(), listed(resp.GetPlan().GetVoters()))
		t.line("to add a host, including a removed one, start hanode on it with an empty data directory and --join")
	})
}

// callRecovery makes one attempt at one endpoint: there is no leader to look for.
func callRecovery[Req, Resp any](ctx context.Context, a *app, endpoint string,
	method func(pb.RecoveryServiceClient, context.Context, Req, ...grpc.CallOption) (*Resp, error), req Req,
) (*Resp, error) {
	o := a.options
	o.Endpoints = []string{endpoint}
	o.Logger = slog.New(slog.DiscardHandler)
	c, err := client.Dial(o)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	var resp *Resp
	var failed error
	err = c.Call(ctx, client.Repeatable, func(_ context.Context, cc grpc.ClientConnInterface) error {
		resp, failed = method(pb.NewRecoveryServiceClient(cc), ctx, req)
		return nil // the client must neither retry nor reinterpret it
	})
	return resp, cmp.Or(failed, err)
}

// planRecovery asks every endpoint for its plan, and returns one with its endpoint. All that answer
// must agree: hactl may reach nodes that do not reach each other.
func (a *app) planRecovery(cmd *cobra.Command) (plan *pb.RecoveryPlan, endpoint string, err error) {
	ctx, cancel := context.WithTimeout(cmd.Context(), min(planTimeout, cmp.Or(a.timeout, planTimeout)))
	defer cancel()
	answers := make([]*pb.PlanRecoveryResponse, len(a.endpoints))
	errs := make([]error, len(a.endpoints))
	var asking sync.WaitGroup
	for i, e := range a.endpoints {
		asking.Go(func() {
			answers[i], errs[i] = callRecovery(
				ctx,
				a,
				e,
				pb.RecoveryServiceClient.PlanRecovery,
				&pb.PlanRecoveryRequest{},
			)
		})
	}
	asking.Wait()
	for i, e := range a.endpoints {
		switch p := answers[i].GetPlan(); {
		case errs[i] != nil:
			errs[i] = fmt.Errorf("%s: %w", e, hastate.FromStatus(errs[i]))
		case plan == nil || plan.GetRefusal() == "" && p.GetRefusal() != "":
			plan, endpoint = p, e
		case plan.GetRefusal() == "" &&
			(p.GetClusterId() != plan.GetClusterId() || !slices.Equal(survivorIDs(p), survivorIDs(plan))):
			plan.Refusal = fmt.Sprintf("%s reaches %s of cluster %s, but %s reaches %s of cluster %s: "+
				"fix the network or --endpoints, or stop one side",
				endpoint, listed(survivorIDs(plan)), plan.GetClusterId(), e, listed(survivorIDs(p)), p.GetClusterId())
		}
	}
	if plan == nil {
		return nil, "", adviceError{errors.Join(errs...), "give the address of a surviving node with --endpoints"}
	}
	for _, m := range plan.GetLost() {
		if i := slices.Index(a.endpoints, m.GetAddress()); i >= 0 && sockets.RejectedHandshake(errs[i]) != "" {
			plan.Refusal = cmp.Or(
				plan.GetRefusal(),
				fmt.Sprintf("node %s is running, since it answers a TLS handshake (%s): fix it or stop it",
					m.GetNodeId(), sockets.RejectedHandshake(errs[i])),
			)
		}
	}
	return plan, endpoint, nil
}

func survivorIDs(plan *pb.RecoveryPlan) (ids []string) {
	for _, s := range plan.GetSurvivors() {
		ids = append(ids, s.GetNodeId())
	}
	slices.Sort(ids)
	return ids
}

func recoveryLines(t table, plan *pb.RecoveryPlan, dryRun bool) {
	role := map[bool]string{true: "voter", false: "replica"}
	t.head("NODE", "ADDRESS", "ROLE", "STATE", "TERM", "INDEX", "NEWEST ENTRY")
	for _, s := range plan.GetSurvivors() {
		t.row(
			s.GetNodeId(),
			s.GetAddress(),
			role[s.GetVoter()],
			"survivor",
			s.GetLastTerm(),
			s.GetLastIndex(),
			seconds(s.GetLastUnixMs()),
		)
	}
	for _, m := range plan.GetLost() {
		t.row(m.GetNodeId(), m.GetAddress(), role[m.GetVoter()], "lost", "", "", "")
	}
	for _, m := range plan.GetLost() {
		t.line("%s: %s", m.GetNodeId(), m.GetReason())
	}
	if plan.GetRefusal() != "" {
		return
	}
	newest := plan.GetSurvivors()[0]
	t.line("%s has the newest log. "+
		"Anything that the lost members committed after its entry %d is lost, even if it was acknowledged.",
		newest.GetNodeId(), newest.GetLastIndex())
	for _, warning := range plan.GetWarnings() {
		t.line("warning: %s", warning)
	}
	t.line("voters after the recovery: %s", strings.Join(plan.GetVoters(), ", "))
	if dryRun {
		t.line("dry run: nothing was changed")
	}
}
