// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// groupOf is the group of an optional argument.
func groupOf(args []string) string {
	if len(args) == 0 {
		return hastate.DefaultGroup
	}
	return args[0]
}

// effect is what a command does to its group.
type effect int

const (
	reads effect = iota
	changes
)

// onGroup runs a command on the group of an optional argument. If none is given and there is no
// default group, the only one there is will do: the command runs once more, and one that changes
// the group says first which it is. run must not have asked for anything, nor made the group,
// before it returns ErrNotFound of a group: chosenGroup is for commands that cannot do so.
func (a *app) onGroup(
	does effect,
	run func(cmd *cobra.Command, group string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		group := groupOf(args)
		err := run(cmd, group)
		if !errors.Is(err, hastate.ErrNotFound) || errors.Is(err, hastate.ErrOutcomeUnknown) {
			return err
		}
		names, failed := a.groupNames(cmd)
		switch {
		case failed != nil, len(names) == 0, slices.Contains(names, group):
			return err // it is something else that does not exist
		case len(args) > 0:
			return adviceError{
				fmt.Errorf("group %q %w: there is %s", group, hastate.ErrNotFound, listed(names)),
				"name a group that exists: hactl group list shows them",
			}
		}
		only, err := a.onlyGroup(does, names, cmd.CommandPath())
		if err != nil {
			return err
		}
		return run(cmd, only)
	}
}

// chosenGroup is the group that onGroup would end with if none is given, for commands that do not
// fail without a group: it looks first. naming is such a command up to the name of a group.
func (a *app) chosenGroup(cmd *cobra.Command, does effect, naming string) (string, error) {
	names, err := a.groupNames(cmd)
	if err != nil {
		return "", fmt.Errorf("list groups: %w", err)
	}
	if len(names) == 0 || slices.Contains(names, hastate.DefaultGroup) {
		return hastate.DefaultGroup, nil
	}
	return a.onlyGroup(does, names, naming)
}

// onlyGroup is the only one of the groups there are, of which none is the default one.
func (a *app) onlyGroup(does effect, names []string, naming string) (string, error) {
	if len(names) > 1 {
		return "", adviceError{
			fmt.Errorf("group %q %w, and no other was named: there are %s",
				hastate.DefaultGroup, hastate.ErrNotFound, listed(names)),
			fmt.Sprintf("name one, and keep your other arguments: %s %s ...", naming, names[0]),
		}
	}
	if does == changes {
		if _, err := fmt.Fprintf(a.err, "group %s\n", names[0]); err != nil {
			return "", fmt.Errorf("write group name: %w", err)
		}
	}
	return names[0], nil
}

func (a *app) groupNames(cmd *cobra.Command) ([]string, error) {
	resp, err := a.allGroups(cmd)
	names := make([]string, 0, len(resp.GetGroups()))
	for _, g := range resp.GetGroups() {
		names = append(names, g.GetName())
	}
	return names, err
}

func (a *app) allGroups(cmd *cobra.Command) (*pb.ListGroupsResponse, error) {
	return call(a, cmd, client.Repeatable, client.DefaultTimeout,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.ListGroups, &pb.ListGroupsRequest{
			Level: readLevel(!needsLeader(cmd)),
		}))
}

// confirmNew asks before a group is made beside others that have instances: its name may be a slip.
func (a *app) confirmNew(cmd *cobra.Command, group string) error {
	resp, err := a.allGroups(cmd)
	if err != nil {
		return fmt.Errorf("list groups: %w", err)
	}
	if slices.ContainsFunc(resp.GetGroups(), func(g *pb.Group) bool { return g.GetName() == group }) {
		return nil
	}
	var used []string
	for _, i := range resp.GetInstances() {
		used = append(used, i.GetGroup())
	}
	slices.Sort(used)
	if used = slices.Compact(used); len(used) == 0 {
		return nil
	}
	verb := "is"
	if len(used) > 1 {
		verb = "are"
	}
	return a.confirm(false, fmt.Sprintf("group %s does not exist (there %s %s): create it?", group, verb, listed(used)))
}
