// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// checkGroup returns a denial if the caller is limited to other groups.
func (c *Caller) checkGroup(group string) error {
	if group = cmp.Or(group, hastate.DefaultGroup); c.who.InGroup(group) {
		return nil
	}
	if len(c.who.Groups) == 0 {
		return c.deny(nil, "may not use group %s, which has the stored prompts of all clients: "+
			"that needs a certificate issued with --group %[1]s",
			group)
	}
	return c.deny(nil, "is limited to the groups %s, and may not use group %.128q",
		strings.Join(c.who.Groups, ", "), group)
}

// GroupCheck returns the check for the items of a stream that ctx belongs to, or nil if the caller
// may use all groups. The handlers of Pipeline and SharedWatch apply it, because a denied item
// must not end the stream.
func GroupCheck(ctx context.Context) ItemCheck {
	t, ok := ctx.Value(limitedKey{}).(*serverStream)
	if !ok {
		return nil
	}
	return func(group string) error {
		err := t.caller.checkGroup(group)
		if err != nil {
			t.s.audit(ctx, t.m, nil, err)
		}
		return err
	}
}

// limitedKey is the context key of the *serverStream of a caller that is limited to groups.
type limitedKey struct{}

// ItemCheck returns a denial for a group that the caller may not use.
type ItemCheck func(group string) error

// Allow applies the check. A nil check allows every group.
func (check ItemCheck) Allow(group string) error {
	if check == nil {
		return nil
	}
	return check(group)
}

func (c *Caller) limited() bool { return c != nil && c.who.Role == auth.App }

// limitRequest holds a request to the caller's groups. If it lists groups, a request of an unknown
// kind is denied.
func (c *Caller) limitRequest(m *Method, req proto.Message) error {
	if !c.limited() {
		return nil
	}
	switch r := req.(type) {
	case *pb.PutRequest:
		return c.checkGroup(r.GetSession().GetGroup())
	case *pb.BatchRequest:
		for _, op := range r.GetOps() {
			group := cmp.Or(
				op.GetPut().GetSession().GetGroup(),
				op.GetAppend().GetGroup(),
				op.GetDelete().GetGroup(),
				op.GetTouch().GetGroup(),
			)
			if err := c.checkGroup(group); err != nil {
				return err
			}
		}
		return nil
	case *pb.WatchRequest:
		for _, group := range r.GetGroups() {
			if err := c.checkGroup(group); err != nil {
				return err
			}
		}
		if len(r.GetGroups()) == 0 {
			r.Groups = slices.Clone(c.who.Groups)
		}
		return nil
	case interface{ GetGroup() string }:
		return c.checkGroup(r.GetGroup())
	case *pb.SharedWatchRequest: // see GroupCheck
		return nil
	case *pb.ListGroupsRequest, *pb.StatusRequest: // see tailorReply
		return nil
	case *pb.OpenClientRequest, *pb.CloseClientRequest, *pb.WhoAmIRequest:
		return nil
	}
	if len(c.who.Groups) == 0 {
		return nil
	}
	return c.deny(nil, "is limited to groups, and %s is not", shortName(m))
}

// tailorReply removes from a reply what the caller may not see, and adds the warning about roles.
func (c *Caller) tailorReply(reply any) {
	if c == nil {
		return
	}
	switch r := reply.(type) {
	case *pb.ListGroupsResponse:
		r.Groups = visible(c, r.GetGroups(), (*pb.Group).GetName)
		r.Instances = visible(c, r.GetInstances(), (*pb.Instance).GetGroup)
		r.Primaries = visible(c, r.GetPrimaries(), (*pb.Primary).GetGroup)
		r.Drains = visible(c, r.GetDrains(), (*pb.Drain).GetGroup)
		r.SessionUsage = visible(c, r.GetSessionUsage(), (*pb.SessionUsage).GetGroup)
	case *pb.StatusResponse:
		if c.who.Role == auth.App { // enough to find the leader, and to tell why there is none
			r.Groups = nil
			r.Instances = nil
			r.Primaries = nil
			r.Drains = nil
			r.Standbys = nil
			r.Problems = nil
			r.ProblemDetails = nil
			r.ProblemSinceUnixMs = nil
			r.Uptimes = nil
			r.Warnings = nil
			r.ResumeSupport = nil
			r.AppGates = nil
			r.SilentAppGates = nil
			r.Headline = nil
			r.Rollouts = nil
			hideKeyNames(r.GetGates())
			r.Fleet = nil
			r.DrainedHosts = nil
		} else if len(r.GetMembers()) > 0 && !c.s.cfg.Policy.AuthEnforced() {
			r.Warnings = append(r.Warnings, c.s.roleWarning())
		}
	}
}

// hideKeyNames removes the gates' counts by API key.
func hideKeyNames(gates []*pb.GateStatus) {
	for _, gate := range gates {
		if len(gate.GetTraffic().GetOutcomes()) > 0 {
			gate.Traffic = proto.CloneOf(gate.GetTraffic()) // other responses may share it
			gate.Traffic.Outcomes = nil
		}
	}
}

// visible returns the items of the caller's groups. It does not change items.
func visible[T any](c *Caller, items []T, group func(T) string) []T {
	if !c.limited() {
		return items
	}
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !c.who.InGroup(group(item)) })
}
