// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/apply"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/observe/describe"
)

const operatorUsage = "your `name` in the audit trail (default: $HACTL_OPERATOR, the last run's name, or USER@HOST)"

// fleetOptions is applyOptions, by default for the directory that has the context's CA.
func (a *app) fleetOptions(ctx context.Context, f applyFlags, purpose apply.Purpose) (apply.Options, error) {
	dir, err := a.fleetDir(f.dir)
	if err != nil {
		return apply.Options{}, err
	}
	f.dir = dir
	return a.applyOptions(ctx, f, purpose)
}

// hostOptions is fleetOptions for a command that also works on one of the fleet's hosts, for that host.
func (a *app) hostOptions(ctx context.Context, f applyFlags, purpose apply.Purpose) (o apply.Options, err error) {
	if f.dir != "" {
		return a.fleetOptions(ctx, f, purpose)
	}
	t, err := a.resolveTarget()
	if err != nil || filepath.Dir(t.TLSCA) != hostConfigDir {
		return a.fleetOptions(ctx, f, purpose)
	}
	if os.Geteuid() != 0 {
		return o, usagef("on a host, this command needs root: run it with sudo")
	}
	o = f.Options
	o.OnHost = true
	o.Plan = &provision.Plan{}
	o.Operator = operatorOf(f.operator).Name
	o.TLS = t.tlsConfig
	o.Progress = func(line string) { a.notef("%s", line) }
	return o, nil
}

// fleetDir returns the value of --dir, or else the directory of the context. It may be "".
func (a *app) fleetDir(flag string) (string, error) {
	if flag != "" {
		return flag, nil
	}
	t, err := a.resolveTarget()
	if err != nil || t.TLSCA == "" || filepath.Dir(t.TLSCA) == hostConfigDir {
		return "", err
	}
	return filepath.Dir(t.TLSCA), nil
}

// applyOptions reads the packages, brings the directory up to date from the hosts, and plans it.
func (a *app) applyOptions(ctx context.Context, f applyFlags, purpose apply.Purpose) (o apply.Options, err error) {
	o, err = a.runOptions(f)
	if err != nil {
		return o, err
	}
	dir, err := openFleetDir(f.dir)
	if err != nil {
		return o, err
	}
	o.Copy, err = apply.Fetch(ctx, o, dir, purpose)
	if err != nil {
		return o, err
	}
	o.Operator, err = dir.EnsureOperator(operatorOf(f.operator))
	if errors.Is(err, hastate.ErrInvalid) {
		return o, usagef("--operator: %w", err)
	}
	if err != nil {
		return o, err
	}
	return o, a.planFleet(f.dir, &o, purpose)
}

// runOptions returns the options that do not depend on the directory.
func (a *app) runOptions(f applyFlags) (o apply.Options, err error) {
	o = f.Options
	if f.dir == "" {
		return o, usagef("--dir is required")
	}
	if len(a.target.Endpoints) > 0 {
		return o, usagef("this command takes the endpoints from %s: remove --endpoints", provision.FleetFile)
	}
	o.Rollout, err = f.rolloutPlan()
	if err != nil {
		return o, err
	}
	for _, file := range f.packageFiles {
		if file == "" {
			continue
		}
		read, err := apply.ReadPackage(file)
		if err != nil {
			return o, usagef("--package: %w", err)
		}
		o.Packages = append(o.Packages, read)
	}

	o.DescribeRollout = describe.RolloutProgress
	o.Progress = func(line string) { a.notef("%s", line) }
	if terminal := a.terminal(); terminal != nil {
		o.Password = func(host string) (string, error) {
			_, _ = fmt.Fprintf(a.err, "sudo password on %s: ", host)
			defer a.notef("")
			password, err := term.ReadPassword(int(terminal.Fd()))
			return string(password), err
		}
	}
	return o, nil
}

// openFleetDir opens a directory whose hosts are reached by ssh.
func openFleetDir(path string) (*provision.Directory, error) {
	if _, err := os.Stat(filepath.Join(path, provision.FleetFile)); err != nil {
		return nil, usageError{adviceError{err, "write that file, or let 'hactl init' write it"}}
	}
	dir, err := provision.OpenDirectory(path)
	if err != nil {
		return nil, usageError{err}
	}
	isElsewhere := func(h provision.Host) bool { return !input.Loopback(h.Address) }
	if len(dir.Hosts) > 1 && !slices.ContainsFunc(dir.Hosts, isElsewhere) {
		return nil, usageError{adviceError{
			errors.New("all hosts are on this machine, and this command needs one machine for each"),
			"such a fleet runs with 'hactl up --dir " + shellWord(path) + "', and its logs are in " +
				shellWord(filepath.Join(path, "logs")),
		}}
	}
	return dir, nil
}

// planFleet sets the options that come from the directory, and chooses the fleet's context.
func (a *app) planFleet(dir string, o *apply.Options, purpose apply.Purpose) error {
	cfg, err := loadConfig()
	if err != nil {
		return err
	}
	request := fleetRequest(dir)
	request.ClusterChecksKeys = true
	request.Operator = o.Operator
	request.GuardSecrets = !o.Overwrite
	request.AppliedFile = o.Copy.AppliedFile()
	request.HostsOnly = purpose != apply.ToApply
	plan, err := provision.NewPlan(request)
	if err != nil {
		return planError(err)
	}
	a.contextName, err = cfg.addAdminContext(a.contextName, plan)
	if err != nil {
		return err
	}
	// A fetched directory is usable at once, even if nothing is left to write.
	if _, err := os.Stat(plan.Path(provision.SyncFile)); err == nil {
		if err := cfg.save(); err != nil {
			return err
		}
	}

	o.Plan = plan
	o.Write = func() error {
		if err := plan.Write(); err != nil {
			return err
		}
		return cfg.save()
	}
	o.TLS = func() (*tls.Config, error) { return a.target.over(cfg.Contexts[a.contextName]).tlsConfig() }
	return nil
}

// planError reports why a directory cannot be planned. The lines that replace an edit stay lines.
func planError(err error) error {
	if errors.Is(err, provision.ErrEdited) {
		return usageError{apply.Error{
			Cause:  err,
			Advice: "nothing was done: put each edit into " + provision.FleetFile + ", or delete its file to drop it",
		}}
	}
	return usageError{err}
}

// notInName matches what a certificate's name cannot have.
var notInName = regexp.MustCompile(`[^A-Za-z0-9_.@-]+`)

// operatorOf returns who runs hactl. flag is the value of --operator.
func operatorOf(flag string) provision.Operator {
	if name := cmp.Or(flag, os.Getenv("HACTL_OPERATOR")); name != "" {
		return provision.Operator{Name: name, Chosen: true}
	}
	machine, _ := os.Hostname() // the name only tells others whom to ask
	account, _ := user.Current()
	name := cmp.Or(os.Getenv("SUDO_USER"), cmp.Or(account, &user.User{Username: "someone"}).Username) + "@" + machine
	name = strings.TrimLeft(notInName.ReplaceAllString(name, "-"), "_.@-")
	return provision.Operator{Name: cmp.Or(name[:min(len(name), hastate.MaxNameBytes)], "someone")}
}
