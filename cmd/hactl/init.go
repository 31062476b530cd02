// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/fleet/provision"
)

func checkBackupStore(location, endpoint, credentials string) error {
	_, err := backupstore.Open(backupstore.Config{Location: location, Endpoint: endpoint, CredentialsFile: credentials})
	return err
}

func (a *app) initCmd() *cobra.Command {
	r := fleetRequest("")
	var dryRun, overwrite bool
	cmd := &cobra.Command{
		Use:   "init --dir DIR [--hosts A,B --witness C --preset PRESET [flags] -- SERVER COMMAND]",
		Short: "Write the configuration and certificates of a production cluster, offline",
		Long: `Read DIR/fleet.yaml, which describes the hosts and the models. Write a directory for each
host, an admin context and a client key, and print the next commands. The configuration
has mutual TLS, and a protected HTTPS gate with API keys, resumed streams, balancing and
cache warming. The context is named after DIR, or by --context.

'hactl apply' does the same, and then runs those commands over ssh. To work without it,
run init again after a change to the file. It shows what changes, and prints the commands
in a safe order. It refuses a generated file that was edited by hand.

The flags are a shorthand. They write the file for one model with one server on each
host, and later add or replace hosts in it.`,
		Example: `  hactl init --dir prod
  hactl init --hosts gpu1,gpu2 --witness small1 --preset vllm --dir prod \
    -- /opt/vllm/bin/vllm serve /srv/models/llama --host 127.0.0.1
  hactl init --dir prod --hosts gpu3 --replace gpu2`,
		RunE: func(cmd *cobra.Command, command []string) error {
			switch {
			case len(command) > 0 && cmd.ArgsLenAtDash() != 0:
				return usagef(
					"unexpected argument %q: separate hosts with commas, and put the server's command after --",
					command[0],
				)
			case len(command) == 1 && strings.Contains(command[0], " "):
				return usagef("the server's command is one word: write it without quotes around it")
			case r.Dir == "":
				return usagef("--dir is required")
			case strings.HasPrefix(r.Dir, "~/"):
				return usagef("--dir starts with ~, which only a shell expands: write the full path")
			}
			if len(command) > 0 && strings.Contains(command[0], "=") { // NAME=VALUE PROGRAM, as in a shell
				command = append([]string{"env"}, command...)
			}
			r.Command = command
			r.GuardSecrets = !overwrite
			r.Preset = kinds.ParseName(r.Preset)
			r.Hosts = input.List(strings.Join(r.Hosts, ","))
			r.Witnesses = input.List(strings.Join(r.Witnesses, ","))
			return a.initCluster(r, dryRun)
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&r.Hosts, "hosts", nil,
		"IP addresses or DNS names of the `hosts` that run a model server, comma-separated")
	f.StringArrayVar(&r.Witnesses, "witness", nil, "`host` that votes and has a gate, but runs no model server")
	f.StringVar(&r.Preset, "preset", "", "`kind` of model server, such as vllm, sglang, llamacpp or ollama")
	f.StringVar(&r.Dir, "dir", "", "`directory` to write; it holds the CA key, so keep it private")
	f.StringVar(&r.Target, "target", "",
		"`URL` of the model server on each host (default: loopback, with the port that the command has or gets)")
	f.StringVar(&r.Model, "model", "",
		"`name` of the model to keep loaded and to probe (default: the first that the server lists)")
	f.BoolVar(&r.SinglePrimary, "single-primary", false, "serve from one server at a time: no balancing")
	f.BoolVar(&r.AllowExposed, "allow-exposed-server", false,
		"accept a server that listens beyond loopback, where clients can bypass the gate")
	f.BoolVar(&r.Verbatim, "verbatim", false, "append no flags to the server's command")
	f.StringVar(&r.VIP, "vip", "",
		"virtual IP `address` for clients, in the hosts' subnet; the hosts need keepalived and curl")
	f.StringVar(&r.BackupTo, "backup-to", "",
		"`location` of hourly encrypted backups: s3://BUCKET/PREFIX, or a directory that all hosts mount")
	f.StringVar(&r.S3Endpoint, "s3-endpoint", "", "`URL` of the S3 server (default: Amazon S3)")
	f.StringVar(&r.S3Credentials, "s3-credentials-file", "",
		"AWS credentials `file` for backups, copied to every host (default: the hosts' instance role)")
	f.StringVar(&r.Replace, "replace", "", "`host` that leaves the cluster; its directory moves to DIR/replaced")
	f.BoolVar(&overwrite, "overwrite", false, "accept a secret's value that an earlier run has replaced")
	f.BoolVar(&dryRun, "dry-run", false, "show what would change, and write nothing")
	return cmd
}

func (a *app) initCluster(r provision.Request, dryRun bool) error {
	cfg, err := loadConfig()
	if err != nil {
		return err
	}
	plan, err := provision.NewPlan(r)
	if err != nil {
		return planError(err)
	}
	name, err := cfg.addAdminContext(a.contextName, plan)
	if err != nil {
		return err
	}
	if !dryRun {
		if err = plan.Write(); err == nil {
			err = cfg.save()
		}
	}
	if err != nil {
		return adviceError{err, "fix that, and run init again: it keeps what it has written"}
	}
	for _, warning := range plan.Warnings {
		a.notef("warning: %s", warning)
	}
	if plan.DerivesTrust() {
		a.notef("warning: this fleet has had several CAs: use 'hactl apply', which has all hosts trust " +
			"a new certificate before one uses it; an install by hand does not")
	}
	for _, group := range plan.ChangedVersions() {
		a.notef("warning: the model %s has a new version: use 'hactl apply', which rolls it out with a canary; "+
			"an install by hand does not", group)
	}
	steps := nextSteps(plan, name)
	earlier := earlierSteps(plan, name)
	if !a.forPeople() {
		return a.printValue(
			map[string]any{
				"context":       name,
				"url":           plan.URL(),
				"hosts":         plan.Hosts,
				"steps":         steps,
				"earlier_steps": earlier,
				"changes":       append([]provision.Change{}, plan.Changes...),
			},
			nil,
		)
	}
	// Not a table, which would wrap the commands.
	text := describeChanges(plan.Changes)
	if dryRun {
		_, err = fmt.Fprint(a.out, text,
			"Nothing was written. Run it without --dry-run to write that, and to get the commands.\n")
		return err
	}
	text += fmt.Sprintf("Hosts in %s: %d, of which %d new. The admin context is %s.\n",
		r.Dir, len(plan.Hosts), len(plan.Added), name)
	text += cfg.describeSwitch(name)
	text += describeAccess(plan)
	text += fmt.Sprintf("\nNext, run 'hactl apply --dir %s'. Or do its steps by hand, as follows.\n", shellWord(r.Dir))
	last := len(steps) - 1 // the check
	for _, step := range slices.Concat(steps[:last], earlier, steps[last:]) {
		text += "\n" + step.Title + ":\n  " + strings.Join(step.Commands, "\n  ") + "\n"
	}
	_, err = fmt.Fprint(a.out, text)
	return err
}

// describeSwitch says how to make a context the current one, unless it is.
func (c *config) describeSwitch(name string) string {
	if c.Current == name {
		return ""
	}
	return fmt.Sprintf("The current context is still %s. To switch, run: hactl context use %s\n",
		oneLine(c.Current), shellWord(name))
}

// describeAccess says what to keep safe, and how clients connect.
func describeAccess(plan *provision.Plan) string {
	secrets := plan.Path("ca.key")
	if plan.BackupTo != "" {
		secrets += " and " + plan.Path(provision.IdentityFile)
	}
	ca := ""
	if plan.GateTLS.Cert == "" {
		ca = " and the CA " + plan.Path("ca.pem")
	}
	return fmt.Sprintf("Keep %s private.\nClients use %s, with the API key in %s%s.\n",
		secrets, plan.URL(), cmp.Or(plan.KeyFile, plan.Path(provision.FleetFile)), ca) +
		fmt.Sprintf(
			"For a gate beside an application, copy %s to its host, run 'hanode gate %s' there, and use %s/v1.\n",
			plan.Path(provision.GateBundleDir),
			provision.GateBundleDir, provision.GateBundleURL,
		)
}

// describeChanges indents no line, so that only commands are indented.
func describeChanges(changes []provision.Change) string {
	const maxPaths = 4
	var text strings.Builder
	for _, c := range changes {
		paths := strings.Join(c.Paths, ", ")
		if len(c.Paths) > maxPaths {
			paths = fmt.Sprintf("%s and %d more", strings.Join(c.Paths[:maxPaths-1], ", "), len(c.Paths)-maxPaths+1)
		}
		text.WriteString(paths + ":")
		for _, line := range c.Lines {
			if strings.HasPrefix(line, "+") || strings.HasPrefix(line, "-") {
				text.WriteString("\n" + line[:2] + oneLine(line[2:]))
			} else {
				text.WriteString(" " + oneLine(line))
			}
		}
		text.WriteString("\n")
	}
	return cmp.Or(text.String(), "No changes.\n") + "\n"
}

// addAdminContext adds the cluster's context or updates its endpoints, and returns its name.
// Contexts of other clusters stay as they are.
func (c *config) addAdminContext(name string, plan *provision.Plan) (string, error) {
	admin, err := target{
		TLSCA:   plan.Path("ca.pem"),
		TLSCert: plan.Path("admin.pem"),
		TLSKey:  plan.Path("admin.key"),
	}.absolute()
	if err != nil {
		return "", err
	}
	taken := func(name string) bool {
		t, ok := c.Contexts[name]
		return ok && t.TLSCA != admin.TLSCA
	}
	if taken(name) {
		return "", usagef("context %q belongs to another cluster: choose another --context", name)
	}
	if name == "" {
		for other, t := range c.Contexts {
			if t.TLSCert == admin.TLSCert {
				name = max(name, other)
			}
		}
	}
	base := filepath.Base(filepath.Dir(admin.TLSCA))
	name = cmp.Or(name, base)
	for n := 2; taken(name); n++ {
		name = fmt.Sprintf("%s-%d", base, n)
	}
	if c.Contexts == nil {
		c.Contexts = map[string]target{}
	}
	c.Contexts[name] = target{Endpoints: plan.Endpoints()}.over(c.Contexts[name].over(admin))
	c.Current = cmp.Or(c.Current, name)
	return name, nil
}

type initStep struct {
	Title    string   `json:"title"`
	Commands []string `json:"commands"`
}

// earlierSteps repeats those of earlier runs, because init cannot see whether they are done.
func earlierSteps(plan *provision.Plan, context string) []initStep {
	steps := append([]initStep{}, changeSteps(plan.Earlier, initStep{}, context)...)
	for i := range steps {
		steps[i].Title = "From an earlier run, unless you have done it. " + steps[i].Title
	}
	return steps
}

func changeSteps(plan provision.Steps, install initStep, context string) (steps []initStep) {
	hactl := "hactl --context " + shellWord(context)
	add := func(title string, commands []string) {
		if len(commands) > 0 {
			steps = append(steps, initStep{title, commands})
		}
	}
	each := func(verb string, names []string) (commands []string) {
		for _, name := range names {
			commands = append(commands, hactl+" "+verb+" "+shellWord(name))
		}
		return commands
	}
	for _, h := range plan.Leaving {
		if h.Replaced { // the new host may have its address
			add("Make sure that the old host is off, and remove it",
				append(each("member remove", h.Nodes), each("auth revoke", h.Certificates)...))
		}
	}
	add(install.Title, install.Commands)
	for _, h := range plan.Promote {
		add("Give "+h.Address+" a vote", each("member promote", []string{h.ID}))
	}
	for _, h := range plan.Leaving {
		if !h.Replaced {
			add(
				fmt.Sprintf(
					"Remove %s. If it is off, replace the first command with 'hactl member remove' for each of %s",
					h.Address, strings.Join(h.Nodes, ", "),
				),
				append(
					[]string{"ssh -t " + shellWord(h.Address) + " sudo hanode install --remove"},
					each("auth revoke", h.Certificates)...,
				),
			)
		}
	}
	add("Delete the groups of the removed models", each("group delete", plan.DeadGroups))
	return steps
}

func nextSteps(plan *provision.Plan, context string) []initStep {
	hactl := "hactl --context " + shellWord(context)
	title, commands := installCommands(plan)
	steps := changeSteps(plan.Steps, initStep{title, commands}, context)
	if len(plan.Added) == 0 && len(plan.Changes) > 0 {
		return append(steps, initStep{"Check the result", []string{hactl + " status"}})
	}
	return append(steps, initStep{
		"When the models have loaded and status shows no problem, test a failover",
		[]string{hactl + " status", drillCommand(plan, context)},
	})
}

func drillCommand(plan *provision.Plan, context string) string {
	hactl := "hactl --context " + shellWord(context)
	d := plan.Drill()
	drill := strings.TrimSpace(hactl+" drill "+d.Group) + " --fault " + d.Fault
	if d.URL == "" {
		return drill
	}
	drill += " --probe " + shellWord(d.URL) + " --probe-key-file " + shellWord(cmp.Or(plan.KeyFile, "KEY_FILE"))
	if d.Model != "" && streamBase(d.URL) != "" {
		drill += " --probe-model " + shellWord(d.Model)
	}
	return drill
}

func installCommands(plan *provision.Plan) (title string, commands []string) {
	hosts := plan.Install
	packages := "the hastate package"
	if plan.VIP != "" {
		packages = "the packages hastate, keepalived and curl"
	}
	switch {
	case len(hosts) == 0 && len(plan.Leaving) == 0:
		hosts = plan.LastOrder()
		title = "To install the hosts again, run these one after another"
	case len(plan.Added) == 0:
		title = "Run these one after another, and stop if one fails"
	default:
		title = "Install " + packages + " on each new host, then run these one after another"
	}
	for _, h := range hosts {
		remote := h.Address
		force := "--force "
		if strings.Contains(remote, ":") {
			remote = "[" + remote + "]"
		}
		if slices.Contains(plan.Added, h) {
			force = ""
		}
		commands = append(commands, fmt.Sprintf("scp -r %s %s && ssh -t %s sudo hanode install %s%s",
			shellWord(plan.Path(h.ID)), shellWord(remote+":"), shellWord(h.Address), force, shellWord(h.ID)))
	}
	return title, commands
}

var plainWord = regexp.MustCompile(`^[\w./:@=-]+$`)

// shellWord quotes text for a POSIX shell, if it needs that.
func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
