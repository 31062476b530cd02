// SPDX-License-Identifier: Apache-2.0

package refdoc

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// minSharing is how many commands must have the same flag for it to be described only once.
const minSharing = 3

// Escape keeps Markdown from interpreting the characters of a help text.
var Escape = strings.NewReplacer("*", `\*`, "|", `\|`, "$", `\$`, "<", `\<`).Replace

// Commands renders the summary, usage, examples and flags of each visible command below root.
// The longer explanations stay in --help.
func Commands(root *cobra.Command) string {
	commands := visibleBelow(root)
	shared := sharedFlags(commands)

	var page strings.Builder
	if len(shared) > 0 {
		page.WriteString("## Flags of several commands\n\n")
		for _, name := range slices.Sorted(maps.Keys(shared)) {
			page.WriteString(shared[name])
		}
		page.WriteString("\n")
	}
	for _, cmd := range commands {
		page.WriteString(command(cmd, shared))
	}
	return page.String()
}

// Flags renders a list of flags.
func Flags(flags *pflag.FlagSet) string {
	var list strings.Builder
	for _, flag := range visibleFlags(flags) {
		list.WriteString(flagItem(flag))
	}
	return list.String()
}

func visibleBelow(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		// The help of the completion commands is cobra's, not ours.
		if cmd.IsAvailableCommand() && cmd.Name() != "completion" {
			all = append(all, cmd)
			all = append(all, visibleBelow(cmd)...)
		}
	}
	return all
}

func visibleFlags(flags *pflag.FlagSet) (all []*pflag.Flag) {
	flags.VisitAll(func(flag *pflag.Flag) {
		if !flag.Hidden {
			all = append(all, flag)
		}
	})
	return all
}

// sharedFlags returns, by name, the list items that several commands have in common. Of two
// meanings of one name, it takes the first that has enough commands.
func sharedFlags(commands []*cobra.Command) map[string]string {
	uses := map[string]int{}
	shared := map[string]string{}
	for _, cmd := range commands {
		for _, flag := range visibleFlags(cmd.LocalFlags()) {
			item := flagItem(flag)
			uses[item]++
			if uses[item] >= minSharing && shared[flag.Name] == "" {
				shared[flag.Name] = item
			}
		}
	}
	return shared
}

func command(cmd *cobra.Command, shared map[string]string) string {
	level := "##"
	if cmd.Parent().HasParent() {
		level = "###"
	}
	usage := strings.ReplaceAll(cmd.UseLine(), " [flags]", "")
	section := fmt.Sprintf("%s %s\n\n%s.", level, Escape(usage), Escape(cmd.Short))

	var own string
	var common []string
	for _, flag := range visibleFlags(cmd.LocalFlags()) {
		item := flagItem(flag)
		if shared[flag.Name] == item {
			common = append(common, "`--"+flag.Name+"`")
		} else {
			own += item
		}
	}
	if len(common) > 0 {
		section += " It takes " + strings.Join(common, ", ") + "."
	}
	section += "\n\n"
	if own != "" {
		section += own + "\n"
	}
	if cmd.Example != "" {
		examples := strings.ReplaceAll(strings.TrimSpace(cmd.Example), "\n  ", "\n")
		section += "```sh\n" + examples + "\n```\n\n"
	}
	return section
}

func flagItem(flag *pflag.Flag) string {
	value, usage := pflag.UnquoteUsage(flag)
	name := strings.TrimSpace("--" + flag.Name + " " + value)
	if flag.Shorthand != "" {
		name = "-" + flag.Shorthand + ", " + name
	}
	isZero := slices.Contains([]string{"", "0", "0s", "false", "[]"}, flag.DefValue)
	if !isZero {
		usage += " (default " + flag.DefValue + ")"
	}
	return fmt.Sprintf("- `%s`: %s\n", name, Escape(usage))
}
