// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/hanode/config"
)

// flagGroup is a section of the help.
type flagGroup struct {
	title string
	flags []string
}

// runFlagGroups returns the sections of "hanode run --help".
func runFlagGroups() []flagGroup {
	groups := []flagGroup{{"Configuration file", []string{"config"}}}
	for _, section := range config.NodeSettings {
		group := flagGroup{title: section.Title}
		for _, s := range section.Settings {
			if s.Flag != "" {
				group.flags = append(group.flags, s.Flag)
			}
		}
		if len(group.flags) > 0 {
			groups = append(groups, group)
		}
	}
	return groups
}

// groupFlags makes the help of cmd list its flags by group, and omit those in none.
func groupFlags(cmd *cobra.Command, groups ...flagGroup) *cobra.Command {
	var text strings.Builder
	for _, group := range groups {
		var section pflag.FlagSet
		for _, name := range group.flags {
			section.AddFlag(cmd.Flags().Lookup(name))
		}
		text.WriteString("\n" + group.title + ":\n" + section.FlagUsagesWrapped(120))
	}
	cmd.SetUsageFunc(func(cmd *cobra.Command) error {
		cmd.Printf("Usage:\n  %s\n", cmd.UseLine())
		if cmd.Example != "" {
			cmd.Printf("\nExamples:\n%s\n", cmd.Example)
		}
		cmd.Print(text.String())
		return nil
	})
	return cmd
}
