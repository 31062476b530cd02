// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"path"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// flagGroup is a section of the help. Its flags appear in the order of its space-separated
// patterns.
type flagGroup struct{ title, patterns string }

// runFlagGroups are the sections of "hanode run --help". The first pattern that matches a flag
// takes it.
var runFlagGroups = []flagGroup{
	{
		"Essential flags",
		"config node-id data-dir listen join bootstrap-expect gate-listen instance-kind instance-target",
	},
	{
		"TLS and access",
		"tls-* gate-tls-* allow-plaintext gate-api-keys-file gate-protect gate-*-paths gate-ignore-group-header " +
			"gate-trusted-proxies",
	},
	{"Cluster", "advertise api-listen profile replica dead-voter-timeout"},
	{
		"Requests in a failover, and balancing",
		"gate-resume gate-hold-time gate-warm gate-balance instance-capacity instance-weight gate-fallback*",
	},
	{"Client limits", "gate-client-*"},
	{"Logs and monitoring", "http-listen log-level log-format gate-access-log pprof"},
	{"Gate routing and stored responses", "gate-*"},
	{
		"Health checks",
		"instance-interval instance-timeout instance-fail-after instance-metrics instance-canary-* instance-stall-*",
	},
	{"Model server", "group instance-* priority zone no-failover"},
	{"Model server process (COMMAND)", "child-*"},
	{"Backup and restore", "backup-* restore-* s3-*"},
	{"Storage and tuning", "log-store snapshot-* *"},
}

// groupFlags makes the help of cmd list its flags by group, and omit those in none. The annotation
// also feeds docs/reference.
func groupFlags(cmd *cobra.Command, groups ...flagGroup) *cobra.Command {
	var text strings.Builder
	listed := map[string]bool{}
	for _, group := range groups {
		var section pflag.FlagSet
		for pattern := range strings.FieldsSeq(group.patterns) {
			cmd.Flags().VisitAll(func(f *pflag.Flag) {
				if ok, _ := path.Match(pattern, f.Name); ok && !listed[f.Name] {
					listed[f.Name] = true
					section.AddFlag(f)
				}
			})
		}
		text.WriteString("\n" + group.title + ":\n" + section.FlagUsagesWrapped(120))
	}
	cmd.Annotations = map[string]string{"flags": text.String()}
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
