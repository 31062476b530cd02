// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/testutil/refdoc"
)

const referenceIntro = "# Configuration reference\n\n" +
	"The [settings of a node](#settings-of-a-node) come first, then those of\n" +
	"[an application's gate](#settings-of-an-applications-gate), and then the [commands](#hanode).\n\n" +
	"Durations are written as 500ms, 30s, 2h or 7d, and sizes as 65536, 64MiB or 512MB.\n" +
	"In a file, a comma-separated setting may also be a YAML list, except for `restore.ignore`.\n" +
	"Unknown keys are refused.\n\n" +
	"A default in code font is the setting's value. One in plain text applies while the value is empty or 0.\n" +
	"A setting without a default is empty, 0 or false.\n\n" +
	"## Settings of a node\n\n" +
	"Flags override environment variables, which override the keys of `hanode.yaml`.\n" +
	"The key `gate.listen` is `listen` in the block `gate`, and `instances[]` is an item of that list.\n" +
	"`hanode config` prints a sample file.\n\n"

const appGateIntro = "## Settings of an application's gate\n\n" +
	"The flags of `hanode gate` override the keys of its bundle's `gate.yaml`. It reads no variables.\n\n"

func TestReferenceDocs(t *testing.T) {
	t.Setenv("HANODE_CONFIG", "") // the default of --config
	page := referenceIntro
	for _, section := range config.NodeSettings {
		page += "### " + section.Title + "\n\n" + settingsTable(section, true)
	}
	page += appGateIntro
	for _, section := range config.AppGateSettings {
		page += settingsTable(section, false)
	}

	// The commands list only the flags that are not in those tables.
	root := newRoot()
	for _, cmd := range root.Commands() {
		switch cmd.Name() {
		case "run":
			groupFlags(cmd, flagGroup{"Flags, besides the settings of a node", []string{"config"}})
		case "gate":
			groupFlags(cmd)
		}
	}
	refdoc.Check(t, "../../docs/reference/configuration.md", page+refdoc.Commands(root))
}

// settingsTable returns a section as a Markdown table, followed by its examples.
func settingsTable(section config.Section, hasVariables bool) string {
	table := "| Key | Flag | Default | Meaning |\n|---|---|---|---|\n"
	if hasVariables {
		table = strings.Replace(table, "Flag", "Flag and variable", 1)
	}
	escape := strings.NewReplacer("*", `\*`, "|", `\|`, "$", `\$`).Replace
	examples := ""
	for _, s := range section.Settings {
		flag := ""
		if s.Flag != "" {
			flag = "`--" + s.Flag + "`"
		}
		if s.Flag != "" && hasVariables {
			flag += " `" + config.EnvName(s.Flag) + "`"
		}
		byDefault := escape(s.Implied)
		if s.Default != nil {
			byDefault = "`" + s.DefaultText() + "`"
		}
		table += fmt.Sprintf("| `%s` | %s | %s | %s |\n", s.Key, flag, byDefault, escape(s.Description()))
		if s.Example != "" {
			examples += fmt.Sprintf("An example of `%s`:\n\n```yaml%s\n```\n\n", s.Key, s.Example)
		}
	}
	return table + "\n" + examples
}
