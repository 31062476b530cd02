// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/preset"
)

func (a *app) presetCmd() *cobra.Command {
	return noun("preset", "List, show and test the presets for model servers",
		a.presetListCmd(), a.presetShowCmd(), a.presetTestCmd())
}

// printValue is print for what is no message of the API.
func (a *app) printValue(value any, people func(table)) error {
	if a.forPeople() {
		return a.printTable(people)
	}
	raw, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("format output: %w", err)
	}
	return a.printJSON(raw, false)
}

func (a *app) presetListCmd() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the presets", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			var all []*preset.Preset
			for _, name := range preset.Names() {
				p, err := preset.Find(name)
				if err != nil {
					return err
				}
				all = append(all, p)
			}
			return a.printValue(all, func(t table) {
				t.head("PRESET", "VERSIONS", "CAN", prose("FOR"))
				for _, p := range all {
					t.row(p.Name, p.Versions, strings.Join(abilitiesOf(p), ","), prose(p.About))
				}
			})
		},
	}
}

// abilitiesOf are the calls that a preset has beside looking.
func abilitiesOf(p *preset.Preset) []string {
	var can []string
	sleep := ""
	if p.SleepsOnRequest() { // what --instance-standby sleep needs
		sleep = p.Sleep
	}
	for _, call := range []struct{ name, how string }{
		{"progress", p.Progress}, {"canary", p.Canary}, {"load", p.Load}, {"sleep", sleep}, {"silence", p.Silence},
	} {
		if call.how != "" {
			can = append(can, call.name)
		}
	}
	return can
}

func (a *app) presetShowCmd() *cobra.Command {
	return &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a preset's requests, required server settings and known pitfalls",
		Args:              exactly(1),
		ValidArgsFunction: cobra.FixedCompletions(preset.Names(), cobra.ShellCompDirectiveNoFileComp),
		RunE: func(_ *cobra.Command, args []string) error {
			p, err := preset.Find(kinds.ParseName(args[0]))
			if err != nil {
				return adviceError{err, "see hactl preset list"}
			}
			return a.printValue(p, func(t table) { presetTable(t, p) })
		},
	}
}

func presetTable(t table, p *preset.Preset) {
	t.row("PRESET", p.Name)
	t.row("FOR", p.About)
	t.row("VERSIONS", p.Versions)
	t.row("SOURCE", p.Source)
	if p.Port != 0 {
		t.row("PORT", p.Port)
	}
	t.row("STATE", p.Probe)
	t.row("PROGRESS", p.Progress)
	t.row("CANARY", p.Canary)
	t.row("LOAD", p.Load)
	t.row("SLEEP", p.Sleep)
	t.row("SILENCE", p.Silence)
	for _, s := range p.Settings {
		t.row("START WITH", s.Flag+": for "+s.For)
	}
	for _, trap := range p.Traps {
		t.row("TRAP", trap)
	}
}

// examined is what preset test prints.
type examined struct {
	Preset string `json:"preset"`
	// Recognised is by what, if the preset was not given.
	Recognised string           `json:"recognised,omitempty"`
	Target     string           `json:"target"`
	Findings   []preset.Finding `json:"findings"`
}

func (a *app) presetTestCmd() *cobra.Command {
	var name string
	var cfg preset.Config
	cmd := &cobra.Command{
		Use:   "test URL | HOST:PORT",
		Short: "Test a preset against a running server, and report what is missing",
		Args:  exactly(1),
		Long: `Probe a running model server as hanode does, request one token if it is ready, and
report what is missing and how to enable it. Nothing on the server is changed.
Without --preset, the preset is detected. It ends with the server's lines for fleet.yaml.`,
		Example: "  hactl preset test http://127.0.0.1:8000\n" +
			"  hactl preset test http://127.0.0.1:11434 --preset ollama --model qwen2.5:0.5b",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := a.within(cmd, preset.DefaultTimeout)
			defer cancel()
			name = kinds.ParseName(name)
			cfg.Target = kinds.Target(name, args[0])
			out := examined{Preset: name, Target: cfg.Target}
			if name == "" {
				found, evidence, err := preset.Recognise(ctx, cfg)
				if errors.Is(err, preset.ErrKey) {
					return adviceError{
						fmt.Errorf("cannot identify the server at %s: %w", cfg.Target, err),
						keyAdvice(cfg),
					}
				}
				if err != nil {
					return adviceError{
						fmt.Errorf("identify the server at %s: %w", cfg.Target, err),
						"check that it runs and that this is its address, or name its preset with --preset",
					}
				}
				out.Preset = found
				out.Recognised = evidence
			}
			findings, err := preset.Examine(ctx, out.Preset, cfg)
			if err != nil {
				return err
			}
			out.Findings = findings
			if err := a.printValue(out, func(t table) { examinedTable(t, out) }); err != nil {
				return err
			}
			for _, f := range findings {
				if f.Result == preset.FindingKey {
					return adviceError{
						fmt.Errorf("preset %s at %s: %s: %s", out.Preset, cfg.Target, f.What, f.Text),
						keyAdvice(cfg),
					}
				}
				if f.Result == preset.FindingFailed {
					return adviceError{
						fmt.Errorf("preset %s at %s: %s: %s", out.Preset, cfg.Target, f.What, f.Text),
						"see its known pitfalls with hactl preset show " + out.Preset,
					}
				}
			}
			if !a.forPeople() {
				return nil
			}
			return a.printTable(func(t table) { fleetLines(ctx, t, out.Preset, cfg) })
		},
	}
	f := cmd.Flags()
	f.StringVar(&name, "preset", "", "`name` of the preset (default: detect it)")
	f.StringVar(&cfg.Model, "model", "",
		"`name` of the model for the canary request (default: the first that the server lists)")
	f.StringVar(&cfg.Metrics, "metrics", "", "`URL` of the server's metrics, if not at the preset's default path")
	f.StringVar(&cfg.CAFile, "ca", "", "PEM `file` with the CA of the server's certificate, or that certificate itself")
	f.StringVar(&cfg.ServerName, "server-name", "",
		"`name` to verify in the server's certificate (default: the host of its address)")
	f.StringVar(&cfg.KeyFile, "api-key-file", "", "`file` with the server's API key")
	_ = cmd.RegisterFlagCompletionFunc("preset",
		cobra.FixedCompletions(preset.Names(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// keyAdvice is what to do about a server that asks for a key.
func keyAdvice(cfg preset.Config) string {
	if cfg.KeyFile != "" {
		return "the key in " + cfg.KeyFile + " is not the server's: write the right one into it"
	}
	return "write the server's API key into a file and give that with --api-key-file"
}

func examinedTable(t table, out examined) {
	if out.Recognised != "" {
		t.line("%s answers like preset %s (%s)", out.Target, out.Preset, out.Recognised)
	}
	t.head("WHAT", "RESULT", prose("EVIDENCE"))
	for _, f := range out.Findings {
		t.row(f.What, f.Result, prose(f.Text))
	}
}
