// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/fleet/apply"
	"github.com/hastate/hastate/internal/fleet/provision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// errDiffers is the result of a dry run that has found something to do.
var errDiffers = errors.New("the fleet differs from its file")

type applyFlags struct {
	apply.Options
	dir          string
	operator     string
	packageFiles []string
	bake         time.Duration
	stepTimeout  time.Duration
	maxErrors    string
	dryRun       bool
	yes          bool
}

func (a *app) applyCmd() *cobra.Command {
	var o applyFlags
	cmd := &cobra.Command{
		Use:   "apply --dir DIR",
		Short: "Make the hosts and the cluster match DIR/fleet.yaml, over ssh",
		Args:  cobra.NoArgs,
		Long: `Inspect the hosts and the cluster, show a plan, ask, and carry it out: first installs,
changes, model versions, removed and replaced hosts, certificate renewals, and upgrades.
Hosts that serve are changed one at a time, and a fleet that is down is repaired. It waits
for another operator's run to end. It stops at the first failure. After any failure or
interruption, run it again. Exit code 0 means that every model serves what the file says.

It writes DIR as 'hactl init' does. It runs your ssh, with your configuration, and needs
root or sudo on the hosts. DIR needs only fleet.yaml, because the hosts keep a sealed copy
of the rest. A secret that you lack keeps its installed value. It refuses a fleet.yaml or
a secret that is older than the fleet's.

With --dry-run, the exit code is 0 if nothing differs, and 6 if something does.`,
		Example: `  hactl apply --dir prod --package hastate_0.9.0_linux_amd64.deb
  hactl apply --dir prod --dry-run -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.apply(cmd.Context(), o)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.dir, "dir", "", "`directory` with fleet.yaml; it holds the CA key, so keep it private")
	f.StringVar(&o.operator, "operator", "", operatorUsage)
	f.StringArrayVar(&o.packageFiles, "package", nil,
		"the hastate .deb or .rpm `file` to install on the hosts that do not have it; repeat it for each architecture")
	f.StringVar(
		&o.Checkout,
		"build",
		"",
		"build the .deb packages that the hosts need from the checkout in this `directory`",
	)
	f.DurationVar(&o.bake, "bake", 30*time.Second, "how long each server must stay healthy with a new model version")
	f.StringVar(&o.maxErrors, "max-errors", "5%",
		"revert a new model version whose error `rate` during --bake exceeds the previous one's by this much")
	f.DurationVar(
		&o.stepTimeout,
		"step-timeout",
		apply.DefaultStepTimeout,
		"how long a server may take to load a new model version",
	)
	f.BoolVar(&o.dryRun, "dry-run", false, "show the plan, and change nothing on the hosts")
	f.BoolVar(&o.yes, "yes", false, "do not prompt for confirmation")
	f.BoolVar(&o.Force, "force", false,
		"go on even if a step interrupts service or leaves no redundancy")
	f.BoolVar(&o.Overwrite, "overwrite", false,
		"apply a fleet.yaml or a secret that is older than the fleet's, and undo the newer changes")
	f.BoolVar(&o.Reseal, "reseal", false, "change or remove the seal_secret of the hosts' copy of the directory")
	return cmd
}

func (f applyFlags) rolloutPlan() (*pb.RolloutPlan, error) {
	if f.bake < 0 || f.stepTimeout < 0 {
		return nil, usagef("--bake and --step-timeout must not be negative")
	}
	plan := &pb.RolloutPlan{BakeMs: uint64(f.bake.Milliseconds()), StepMs: uint64(f.stepTimeout.Milliseconds())}
	limit, err := permille(f.maxErrors)
	if plan.GetBakeMs() > 0 { // errors are counted during that time
		plan.MaxErrorPermille = limit
	}
	return plan, err
}

// apply plans again whenever another run has come first.
func (a *app) apply(ctx context.Context, f applyFlags) error {
	const maxPlans = 20
	for plans := 1; ; plans++ {
		err := a.applyOnce(ctx, f)
		if !errors.Is(err, apply.ErrPlanOutdated) || plans == maxPlans {
			return err
		}
		a.notef("another run has come first: planning again")
	}
}

func (a *app) applyOnce(ctx context.Context, f applyFlags) error {
	o, err := a.applyOptions(ctx, f, apply.ToApply)
	if err != nil {
		return err
	}
	for _, warning := range o.Plan.Warnings {
		a.notef("warning: %s", warning)
	}
	run, err := apply.Inspect(ctx, o)
	defer run.Close(ctx) //nolint:staticcheck // Inspect always returns a run
	if a.forPeople() {
		_, _ = fmt.Fprint(a.out, describeSteps(run.Steps))
	}
	var problems []string
	switch unreachable := run.Missing(); {
	case err != nil:
	case f.dryRun && len(run.Steps) > 0:
		err = cmp.Or(unreachable, error(adviceError{errDiffers, "run it without --dry-run"}))
	case f.dryRun:
		err = unreachable
	default:
		if unreachable != nil {
			a.notef("warning: %v", unreachable)
		}
		if err = a.confirm(f.yes || len(run.Steps) == 0, "carry this plan out?"); err == nil {
			problems, err = run.Do(ctx)
			err = cmp.Or(err, a.rememberRoute(run))
		}
	}
	if !a.forPeople() && !errors.Is(err, apply.ErrPlanOutdated) {
		return cmp.Or(err, a.printValue(map[string]any{
			"context": a.contextName, "url": o.Plan.URL(), "revision": run.Revision.Number,
			"steps": append([]apply.Step{}, run.Steps...), "problems": append([]string{}, problems...),
		}, nil))
	}
	if err != nil {
		return err
	}
	text := fmt.Sprintf("The fleet matches revision %d of %s.\n", run.Revision.Number, o.Plan.Path(provision.FleetFile))
	for _, problem := range problems {
		text += "problem: " + oneLine(problem) + "\n"
	}
	if run.Starts {
		text += "Its context is " + oneLine(a.contextName) + ".\n"
		if cfg, err := loadConfig(); err == nil { // the fleet runs, so a missing hint is no failure
			text += cfg.describeSwitch(a.contextName)
		}
		text += describeAccess(o.Plan) + "To test a failover, run:\n  " + drillCommand(o.Plan, a.contextName) + "\n"
	}
	_, err = fmt.Fprint(a.out, text)
	return err
}

// describeSteps shows a change once, at the first step that has it.
func describeSteps(steps []apply.Step) string {
	var text strings.Builder
	shown := map[string]string{}
	for i, step := range steps {
		fmt.Fprintf(&text, "%d. %s: %s\n", i+1, oneLine(step.Target), oneLine(step.Summary))
		if len(step.Changes) == 0 {
			continue
		}
		changes := strings.TrimSpace(describeChanges(step.Changes))
		if same, ok := shown[changes]; ok {
			changes = "the same changes as on " + same
		} else {
			shown[changes] = step.Target
		}
		text.WriteString("     " + strings.ReplaceAll(changes, "\n", "\n     ") + "\n")
	}
	return text.String()
}
