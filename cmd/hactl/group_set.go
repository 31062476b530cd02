// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// groupSettings are the flags of group set. Only those that were given change.
type groupSettings struct {
	ttl          time.Duration
	calm         time.Duration
	drain        time.Duration
	promote      time.Duration
	maxFailovers uint32
	valueBytes   uint32
	quotaBytes   uint64
	maxLag       uint64
	zone         string
	model        string
	clearModel   bool
	force        bool
	yes          bool
	offSite      bool
}

// policyFlags are those that change the policy.
var policyFlags = []string{
	"lease", "calm", "drain", "promote-timeout", "max-failovers", "max-lag", "preferred-zone", "off-site-failover",
	"session-value-bytes", "session-quota",
}

func (a *app) groupSetCmd() *cobra.Command {
	var s groupSettings
	cmd := &cobra.Command{
		Use:   "set [GROUP]",
		Short: "Create a group or change its policy and desired model",
		Long: `Create a group, or change its policy and the model that its primary must have.
Settings without a flag are unchanged. GROUP defaults to "default", or to the only group.

--model declares the model that a group already serves or starts with. To move a
serving group to another model, use 'hactl rollout start'.`,
		Example: "  hactl group set chat --lease 5s --max-failovers 3 --calm 10m\n" +
			"  hactl group set chat --model llama:v7",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.completeGroups,
		RunE:              func(cmd *cobra.Command, args []string) error { return a.setGroup(cmd, args, s) },
	}
	f := cmd.Flags()
	f.DurationVar(&s.ttl, "lease", 0,
		"lease duration from the next grant on; at least the profile's (0: the profile's)")
	f.Uint32Var(&s.maxFailovers, "max-failovers", 0,
		"delay automatic failover by 20s after this many failovers without a calm period (0: never); "+
			"manual failovers count, planned stops of the primary's node do not")
	f.DurationVar(&s.calm, "calm", 0, "time without a failover that resets the count of --max-failovers (0: 10m)")
	f.Uint64Var(&s.maxLag, "max-lag", 0, "a candidate may be at most this many log entries behind (0: no limit)")
	f.DurationVar(&s.drain, "drain", 0,
		"drain timeout: how long a switchover waits for in-flight requests, "+
			"at most 1h (1m when the primary's node is stopped); new requests wait or are refused meanwhile (0: 10s)")
	f.DurationVar(&s.promote, "promote-timeout", 0, "timeout of one promotion (0: 10s)")
	f.StringVar(&s.zone, "preferred-zone", "", "zone whose instances are preferred")
	f.BoolVar(&s.offSite, "off-site-failover", false,
		"let automatic failover choose replicas in a zone without voters when no other instance is ready (undo: "+
			"--off-site-failover=false)")
	f.Uint32Var(&s.valueBytes, "session-value-bytes", 0, "maximum `size` of a session value (0: 64KiB; at most 512KiB)")
	f.Uint64Var(&s.quotaBytes, "session-quota", 0,
		"maximum `size` of the group's sessions together; deletes and shrinking writes always pass (0: no quota)")
	f.StringVar(&s.model, "model", "",
		"model that the primary must have, `NAME:VERSION`, or NAME@ALIAS: "+
			"an alias is resolved once, and later changes to it have no effect")
	f.BoolVar(&s.clearModel, "clear-model", false, "accept any model")
	f.BoolVar(&s.force, "force", false, "set --model even if no running server has that model")
	f.BoolVar(&s.yes, "yes", false, "do not prompt before creating an additional group")
	return cmd
}

func (a *app) setGroup(cmd *cobra.Command, args []string, s groupSettings) error {
	changesPolicy := false
	for _, name := range policyFlags {
		changesPolicy = changesPolicy || cmd.Flags().Changed(name)
	}
	switch {
	case s.model != "" && s.clearModel:
		return usagef("--model and --clear-model cannot be used together")
	case !changesPolicy && s.model == "" && !s.clearModel:
		return usagef("group set needs at least one flag with a value to set")
	}
	if err := s.change(cmd.Flags(), &pb.GroupPolicy{}); err != nil {
		return err // before anything is asked for
	}
	group := groupOf(args)
	err := error(nil)
	switch {
	case len(args) == 0: // it would be made
		group, err = a.chosenGroup(cmd, changes, cmd.CommandPath())
	case !s.yes:
		err = a.confirmNew(cmd, group)
	}
	if err != nil {
		return err
	}
	var resp *pb.ConfigureResponse
	err = a.with(cmd, client.DefaultTimeout, func(ctx context.Context, c *client.Client) error {
		req := &pb.ConfigureRequest{Group: group, ClearDesiredModel: s.clearModel, Force: s.force}
		if changesPolicy {
			policy, err := currentPolicy(ctx, c, group)
			if err != nil {
				return err
			}
			if err := s.change(cmd.Flags(), policy); err != nil {
				return err
			}
			req.Policy = policy
		}
		if s.model != "" {
			model, _, err := getModel(ctx, c, s.model)
			if err != nil {
				return err
			}
			req.DesiredModel = model.GetRef()
		}
		configure := func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			resp, err = pb.NewGroupServiceClient(cc).Configure(ctx, req)
			return err
		}
		err := c.Call(ctx, client.Repeatable, configure)
		made := resp.GetGroup().GetPolicy()
		if err == nil && changesPolicy && made.GetMaxFailovers() != req.GetPolicy().GetMaxFailovers() {
			// To a group that it makes a cluster gives the default for 0.
			err = c.Call(ctx, client.Repeatable, configure)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("set group %q: %w", group, err)
	}
	return a.print(resp, func(t table) {
		groupsTable(t, []*pb.Group{resp.GetGroup()}, nil, nil)
		t.line("")
		policyTable(t, resp.GetGroup().GetPolicy())
	})
}

// currentPolicy is the policy to change: that of the group, or an empty one for a
// group that is yet to be made.
func currentPolicy(ctx context.Context, c *client.Client, group string) (*pb.GroupPolicy, error) {
	var policy *pb.GroupPolicy
	err := c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		resp, err := pb.NewGroupServiceClient(cc).GetGroup(ctx, &pb.GetGroupRequest{Group: group})
		policy = resp.GetGroup().GetPolicy()
		return err
	})
	if err != nil && !errors.Is(err, hastate.ErrNotFound) {
		return nil, err
	}
	if policy == nil {
		policy = &pb.GroupPolicy{}
	}
	return policy, nil
}

// change puts the flags that were given into a policy.
func (s groupSettings) change(flags *pflag.FlagSet, p *pb.GroupPolicy) error {
	var errs []error
	short := func(name string, d time.Duration, to *uint32) {
		if !flags.Changed(name) {
			return
		}
		if d < 0 || d.Milliseconds() > math.MaxUint32 {
			errs = append(errs, usagef("--%s %v is out of range", name, d))
			return
		}
		*to = uint32(d.Milliseconds())
	}
	short("lease", s.ttl, &p.TtlMs)
	tooShort := flags.Changed("lease") && p.TtlMs != 0 && p.TtlMs < hastate.MinTTLMillis
	roundsToZero := s.ttl > 0 && s.ttl < time.Millisecond
	if tooShort || roundsToZero {
		errs = append(errs, usagef("--lease %v is below %v", s.ttl, hastate.MinTTLMillis*time.Millisecond))
	}
	short("drain", s.drain, &p.DrainMs)
	short("promote-timeout", s.promote, &p.PromoteTimeoutMs)
	if flags.Changed("calm") {
		if s.calm < 0 {
			errs = append(errs, usagef("--calm %v is negative", s.calm))
		}
		p.CalmMs = uint64(s.calm.Milliseconds())
	}
	if flags.Changed("session-value-bytes") {
		if s.valueBytes > hastate.MaxSessionValueBytes {
			errs = append(errs,
				usagef("--session-value-bytes %d is above %d", s.valueBytes, hastate.MaxSessionValueBytes))
		}
		p.SessionValueBytes = s.valueBytes
	}
	if flags.Changed("session-quota") {
		p.SessionQuotaBytes = s.quotaBytes
	}
	if flags.Changed("max-failovers") {
		p.MaxFailovers = s.maxFailovers
	}
	if flags.Changed("max-lag") {
		p.MaxLag = s.maxLag
	}
	if flags.Changed("preferred-zone") {
		p.PreferredZone = s.zone
	}
	if flags.Changed("off-site-failover") {
		p.OffSiteFailover = s.offSite
	}
	return errors.Join(errs...)
}
