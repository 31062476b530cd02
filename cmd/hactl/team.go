// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/fleet/apply"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/auth"
)

func (a *app) loginCmd() *cobra.Command {
	var f applyFlags
	cmd := &cobra.Command{
		Use:   "login --dir DIR",
		Short: "Get a fleet's directory and a context from its hosts, over ssh",
		Long: `Fill DIR from the sealed copy that the hosts in DIR/fleet.yaml keep, issue a certificate
with your name, and save a context. It needs root or sudo on a majority of the hosts, and
changes nothing there. 'hactl apply' does the same before its plan.`,
		Example: "  git clone URL && hactl login --dir prod && hactl --context prod status",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := a.fleetOptions(cmd.Context(), f, apply.ToRead)
			if err != nil {
				return err
			}
			if !o.Copy.Installed {
				cause := errors.Join(o.Copy.Unreachable, errors.New("no reachable host has a fleet"))
				return adviceError{cause, "check that ssh reaches the hosts, or install them with 'hactl apply'"}
			}
			if err := a.saveContext(cmd.Context(), o.Plan); err != nil {
				return err
			}
			return a.printValue(map[string]string{"context": a.contextName, "operator": o.Operator}, func(t table) {
				t.line("You are %s in the context %s.", o.Operator, a.contextName)
			})
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", fleetDirUsage)
	cmd.Flags().StringVar(&f.operator, "operator", "", operatorUsage)
	return cmd
}

// saveContext saves the fleet's context, which goes through ssh if no node accepts a connection.
func (a *app) saveContext(ctx context.Context, plan *provision.Plan) error {
	cfg, err := loadConfig()
	if err != nil {
		return err
	}
	name, err := cfg.addAdminContext(a.contextName, plan)
	if err != nil {
		return err
	}
	saved := cfg.Contexts[name]
	saved.SSH = !apply.AnyAccepts(ctx, saved.Endpoints)
	cfg.Contexts[name] = saved
	return cfg.save()
}

func (a *app) lockoutCmd() *cobra.Command {
	var f applyFlags
	var finish bool
	cmd := &cobra.Command{
		Use:   "lockout --dir DIR",
		Short: "Lock out every operator who no longer has root on the hosts",
		Long: `Give the fleet a new CA, replace the certificates of its nodes and stateful servers, and
stop trusting the old CA. No request fails, and no model server restarts. First take ssh
away from an operator who leaves. The others run 'hactl login' or 'hactl apply' to get back in.

Applications keep their API keys, bundles and ca.pem. When they all have the new bundle
and ca.pem, --finish ends the old CA for them too.`,
		Example: "  hactl lockout --dir prod",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return a.lockout(cmd.Context(), f, finish) },
	}
	cmd.Flags().StringVar(&f.dir, "dir", "", fleetDirUsage)
	cmd.Flags().StringVar(&f.operator, "operator", "", operatorUsage)
	cmd.Flags().BoolVar(&finish, "finish", false, "end the earlier CAs for the applications too")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not prompt for confirmation")
	cmd.Flags().BoolVar(&f.Force, "force", false,
		"go on even if a host is unreachable, or a connected application would be cut off")
	return cmd
}

func (a *app) lockout(ctx context.Context, f applyFlags, finish bool) (err error) {
	f.dir, err = a.fleetDir(f.dir)
	if err != nil {
		return err
	}
	lockout, err := a.planLockout(ctx, f, finish)
	if err != nil {
		return err
	}
	question := "replace the CA, and lock out every admin and operator certificate that exists now?"
	if finish {
		question = "cut off every client that does not have the current ca.pem and a certificate from the newest CA?"
	}
	if err := a.confirm(f.yes, question); err != nil {
		return err
	}
	if err := lockout.Write(); err != nil {
		return adviceError{err, "nobody is locked out yet: fix that, and run lockout again"}
	}

	f.yes = true
	if err := a.apply(ctx, f); err != nil {
		a.notef("the lockout is not complete until 'hactl apply' succeeds")
		return err
	}
	// That run may have dropped a CA from ca.pem, of which stateful servers and gates have copies.
	out := a.out
	a.out = io.Discard
	err = a.apply(ctx, f)
	a.out = out
	if err != nil || !a.forPeople() {
		return err
	}
	_, err = fmt.Fprint(a.out, describeLockout(lockout))
	return err
}

// planLockout checks that the fleet can do a lockout now.
func (a *app) planLockout(ctx context.Context, f applyFlags, finish bool) (*provision.Lockout, error) {
	o, err := a.applyOptions(ctx, f, apply.ToApply)
	if err != nil {
		return nil, err
	}
	run, err := apply.Inspect(ctx, o)
	defer run.Close(ctx) //nolint:staticcheck // Inspect always returns a run
	if err != nil {
		return nil, err
	}
	if !o.Copy.HasFleetFile() {
		return nil, adviceError{
			errors.New("this fleet.yaml has not been applied by this version of hactl"),
			"nothing was done: run 'hactl apply' first, so that the lockout changes nothing else",
		}
	}
	lockout, err := o.Plan.NewLockout(finish)
	if errors.Is(err, provision.ErrNoNodeCAKey) {
		return nil, adviceError{err, "nothing was done: give the applications the current app-gate directory " +
			"and ca.pem, and run 'hactl lockout --finish'"}
	}
	if err != nil {
		return nil, err
	}
	return lockout, run.CheckLockout(lockout)
}

// describeLockout says what a former operator may still have.
func describeLockout(lockout *provision.Lockout) string {
	text := "The earlier operators are locked out. They may still know the API keys and the other secrets in " +
		provision.FleetFile + ": rotate those that matter.\n"
	if len(lockout.Kept) > 0 {
		text += "These applications' certificates stay valid until you revoke them, or run 'hactl lockout --finish':\n"
	}
	for _, cert := range lockout.Kept {
		who, _ := auth.FromCertificate(cert) // they have valid roles
		text += fmt.Sprintf("  %s  %s, role %s, until %s\n",
			who.CertID, oneLine(who.Name), who.Role, cert.NotAfter.Format(time.DateOnly))
	}
	return text
}
