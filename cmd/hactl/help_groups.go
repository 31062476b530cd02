// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"

	"github.com/spf13/cobra"
)

// commandGroups are the sections of "hactl --help", with the daily ones first.
var commandGroups = []struct {
	title    string
	commands []string
}{
	{"Every day:", []string{"status", "apply", "logs", "restart", "host", "dashboard"}},
	{"Set up a fleet:", []string{"up", "init", "preset", "login", "context", "chart", "reset"}},
	{"Change models and primaries:", []string{"rollout", "model", "group", "primary", "switchover", "failover"}},
	{"Test and investigate:", []string{"drill", "watch", "history", "availability", "audit", "debug"}},
	{"Store and back up data:", []string{"session", "backup", "snapshot"}},
	{"Control access:", []string{"cert", "auth", "lockout"}},
	{"Maintain the cluster:", []string{"member", "leader", "cluster", "recover"}},
}

// groupCommands puts the root's commands into commandGroups. Any other is listed after those.
func groupCommands(root *cobra.Command) {
	for _, group := range commandGroups {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, cmd := range root.Commands() {
			if slices.Contains(group.commands, cmd.Name()) {
				cmd.GroupID = group.title
			}
		}
	}
}
