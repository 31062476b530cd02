// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/testutil/refdoc"
)

const referenceIntro = "# hanode\n\n" +
	"This page lists the settings of a node, those of [an application gate](#settings-of-an-application-gate),\n" +
	"and then the commands. A fleet takes a node's settings in [three blocks](fleet-file.md#settings).\n\n" +
	"Durations are written as 500ms, 30s, 2h or 7d, and sizes as 65536, 64MiB or 512MB.\n" +
	"In a file, a comma-separated setting may also be a YAML list, except for `restore.ignore`.\n" +
	"A default in code font is the setting's value. One in plain text applies while the value is empty or 0.\n\n" +
	"## Settings of a node\n\n" +
	"The key `gate.listen` is `listen` in the block `gate` of `hanode.yaml`. `hanode config` prints a sample file.\n" +
	"Each flag also has a variable, such as `HANODE_GATE_LISTEN` for `--gate-listen`.\n" +
	"Flags override variables, which override the file.\n\n"

const appGateIntro = "## Settings of an application gate\n\n" +
	"The flags of `hanode gate` override the keys of the `gate.yaml` in its directory. It reads no variables.\n\n"

func TestReferenceDocs(t *testing.T) {
	t.Setenv("HANODE_CONFIG", "") // the default of --config
	page := referenceIntro
	for _, section := range config.NodeSettings {
		page += "### " + section.Title + "\n\n" + settingsTable(section)
	}
	page += appGateIntro
	for _, section := range config.AppGateSettings {
		page += settingsTable(section)
	}

	// The commands list only the flags that are not in those tables.
	root := newRoot()
	hideSettings(t, root, config.NodeSettings, "run")
	hideSettings(t, root, config.NodeSettings, "config", "check")
	hideSettings(t, root, config.AppGateSettings, "gate")
	refdoc.Check(t, "../../docs/reference/configuration.md", page+refdoc.Commands(root))
}

// hideSettings hides the flags of the settings in the command with this path.
func hideSettings(t *testing.T, root *cobra.Command, settings config.Table, path ...string) {
	t.Helper()
	cmd, _, err := root.Find(path)
	if err != nil {
		t.Fatal(err)
	}
	isSetting := map[string]bool{}
	for s := range settings.All() {
		isSetting[s.Flag] = true
	}
	cmd.Flags().VisitAll(func(flag *pflag.Flag) { flag.Hidden = flag.Hidden || isSetting[flag.Name] })
}

// settingsTable returns a section as a Markdown table, followed by its examples.
func settingsTable(section config.Section) string {
	table := "| Key and flag | Default | Meaning |\n|---|---|---|\n"
	examples := ""
	for _, s := range section.Settings {
		names := "`" + s.Key + "`"
		if s.Flag != "" {
			names += "<br>`--" + s.Flag + "`"
		}
		byDefault := refdoc.Escape(s.Implied)
		if s.Default != nil {
			byDefault = "`" + s.DefaultText() + "`"
		}
		table += fmt.Sprintf("| %s | %s | %s |\n", names, byDefault, refdoc.Escape(s.Description()))
		if s.Example != "" {
			examples += fmt.Sprintf("An example of `%s`:\n\n```yaml%s\n```\n\n", s.Key, s.Example)
		}
	}
	return table + "\n" + examples
}
