// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/cluster/provision"
)

func (a *app) initCmd() *cobra.Command {
	var r provision.Request
	var credentials string
	cmd := &cobra.Command{
		Use:   "init --hosts A,B [--witness C] --preset PRESET --dir DIR [flags] [-- SERVER COMMAND]",
		Short: "Write the configuration and certificates of a production cluster, offline",
		Long: `Write a directory for each host, an admin context and a client key, and print the next
commands. The configuration has mutual TLS, and a protected HTTPS gate with API keys,
resumed streams, balancing and cache warming. The hosts use ports 7001, 7101 and 8443.

Run it again with the same --dir to add or replace a host. It reuses the settings of the
first run and overwrites nothing. The context is named after DIR, or by --context.`,
		Example: `  hactl init --hosts gpu1,gpu2 --witness small1 --preset vllm --dir prod \
    -- /opt/vllm/bin/vllm serve /srv/models/llama --host 127.0.0.1
  hactl init --dir prod --hosts gpu3 --replace gpu2`,
		RunE: func(cmd *cobra.Command, command []string) error {
			switch {
			case len(command) > 0 && cmd.ArgsLenAtDash() != 0:
				return usagef("unexpected argument %q: separate hosts with commas, and put the server's command after --", command[0])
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
			r.Command, r.Preset = command, input.Keyword(r.Preset, preset.Names()...)
			r.Hosts, r.Witnesses = input.List(strings.Join(r.Hosts, ",")), input.List(strings.Join(r.Witnesses, ","))
			return a.initCluster(r, credentials)
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&r.Hosts, "hosts", nil, "IP addresses or DNS names of the `hosts` that run a model server, comma-separated")
	f.StringArrayVar(&r.Witnesses, "witness", nil, "`host` that votes and has a gate, but runs no model server")
	f.StringVar(&r.Preset, "preset", "", "`kind` of model server, such as vllm, sglang, llamacpp or ollama")
	f.StringVar(&r.Dir, "dir", "", "`directory` to write; it holds the CA key, so keep it private")
	f.StringVar(&r.Target, "target", "", "`URL` of the model server on each host (default: loopback, with the command's --port or the preset's port)")
	f.StringVar(&r.Model, "model", "", "`name` of the model to keep loaded and to probe (default: the first that the server lists)")
	f.BoolVar(&r.SinglePrimary, "single-primary", false, "serve from one server at a time: no balancing")
	f.BoolVar(&r.AllowExposed, "allow-exposed-server", false, "accept a server command that listens beyond loopback, where clients can bypass the gate")
	f.StringVar(&r.VIP, "vip", "", "virtual IP `address` for clients, in the hosts' subnet; the hosts need keepalived and curl")
	f.StringVar(&r.BackupTo, "backup-to", "", "`location` of hourly encrypted backups: s3://BUCKET/PREFIX, or a directory that all hosts mount")
	f.StringVar(&r.S3Endpoint, "s3-endpoint", "", "`URL` of the S3 server (default: Amazon S3)")
	f.StringVar(&credentials, "s3-credentials-file", "", "AWS credentials `file` for backups, copied to every host (default: the hosts' instance role)")
	f.StringVar(&r.Replace, "replace", "", "`host` that leaves the cluster; its directory moves to DIR/replaced")
	return cmd
}

func (a *app) initCluster(r provision.Request, credentials string) error {
	cfg, err := loadConfig()
	if err != nil {
		return err
	}
	if credentials != "" {
		if r.S3Credentials, err = os.ReadFile(credentials); err != nil {
			return usageError{err}
		}
	}
	plan, err := provision.NewPlan(r)
	if err != nil {
		return usageError{err}
	}
	if err := checkInitBackups(plan.Settings, credentials); err != nil {
		return usageError{err}
	}
	name, err := cfg.addAdminContext(a.contextName, plan)
	if err != nil {
		return err
	}
	if err = plan.Write(); err == nil {
		err = cfg.save()
	}
	if err != nil {
		return adviceError{err, "fix that, and run init again: it keeps what it has written"}
	}
	for _, warning := range plan.Warnings {
		a.notef("warning: %s", warning)
	}
	steps := nextSteps(plan, name)
	if !a.forPeople() {
		return a.printValue(map[string]any{"context": name, "url": plan.URL(), "hosts": plan.Hosts, "steps": steps}, nil)
	}
	secrets := plan.Path("ca.key")
	if plan.BackupTo != "" {
		secrets += " and " + plan.Path(provision.IdentityFile)
	}
	// Not a table, which would wrap the commands.
	text := fmt.Sprintf("Hosts in %s: %d, of which %d new. The admin context is %s.\nKeep %s safe and off the hosts.\nClients use %s, with the API key in %s and the CA %s.\n",
		r.Dir, len(plan.Hosts), len(plan.Added), name, secrets, plan.URL(), plan.Path(provision.ClientKeyFile), plan.Path("ca.pem"))
	for _, step := range steps {
		text += "\n" + step.Title + ":\n  " + strings.Join(step.Commands, "\n  ") + "\n"
	}
	_, err = fmt.Fprint(a.out, text)
	return err
}

// checkInitBackups validates the backup settings without a connection to the store.
func checkInitBackups(s provision.Settings, credentials string) error {
	s3 := backupstore.IsS3(s.BackupTo)
	switch {
	case !s3 && s.S3Endpoint+credentials != "":
		return errors.New("--s3-endpoint and --s3-credentials-file need --backup-to s3://BUCKET/PREFIX")
	case s.BackupTo == "":
		return nil
	case !s3 && !strings.HasPrefix(strings.TrimPrefix(s.BackupTo, "file://"), "/"), strings.HasPrefix(s.BackupTo+"/", "/var/lib/hanode/"):
		return errors.New("--backup-to must be s3://BUCKET/PREFIX, or an absolute path on the hosts outside /var/lib/hanode")
	}
	_, err := backupstore.Open(backupstore.Config{Location: s.BackupTo, Endpoint: s.S3Endpoint, CredentialsFile: credentials})
	return err
}

// addAdminContext adds the cluster's context or updates its endpoints, and returns its name. Contexts of other clusters stay as they are.
func (c *config) addAdminContext(name string, plan *provision.Plan) (string, error) {
	admin, err := target{TLSCA: plan.Path("ca.pem"), TLSCert: plan.Path("admin.pem"), TLSKey: plan.Path("admin.key")}.absolute()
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

func nextSteps(plan *provision.Plan, context string) (steps []initStep) {
	hactl := "hactl --context " + shellWord(context)
	if plan.Replaced != "" {
		steps = append(steps, initStep{"Make sure that the old host is off, and remove it", []string{
			hactl + " member remove " + plan.Replaced,
			hactl + " auth revoke " + shellWord(filepath.Join(plan.ReplacedDir, plan.Replaced+".pem")),
		}})
	}
	install, hosts := initStep{Title: "Install the hastate package on each new host, then run"}, plan.Added
	if plan.VIP != "" {
		install.Title = "Install the packages hastate, keepalived and curl on each new host, then run"
	}
	if len(hosts) == 0 && plan.Replaced == "" {
		hosts = plan.Hosts
	}
	for _, h := range hosts {
		remote := h.Address
		if strings.Contains(remote, ":") {
			remote = "[" + remote + "]"
		}
		install.Commands = append(install.Commands, fmt.Sprintf("scp -r %s %s && ssh -t %s sudo hanode install %s",
			shellWord(plan.Path(h.ID)), shellWord(remote+":"), shellWord(h.Address), shellWord(h.ID)))
	}
	if len(hosts) > 0 {
		steps = append(steps, install)
	}
	fault := "kill-server"
	if len(plan.Command) == 0 {
		fault = "switchover"
	}
	drill := fmt.Sprintf("%s drill --fault %s --probe %s --probe-key-file %s", hactl, fault, shellWord(plan.ProbeURL()), shellWord(plan.Path(provision.ClientKeyFile)))
	if plan.Model != "" && streamBase(plan.ProbeURL()) != "" {
		drill += " --probe-model " + shellWord(plan.Model)
	}
	return append(steps, initStep{"When status shows a primary and an eligible standby, test a failover", []string{hactl + " status", drill}})
}

var plainWord = regexp.MustCompile(`^[\w./:@=-]+$`)

// shellWord quotes text for a POSIX shell, if it needs that.
func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
