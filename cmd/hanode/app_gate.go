// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime/debug"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/tlscert"
)

// This file builds on every system: "hanode gate" is the one command that does not need Linux.

// usageError is a mistake in flags, environment or file.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

func newAppGateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "gate [BUNDLE]",
		Short: "Run a gate beside an application, so that its streams survive the loss of any host",
		Long: `Run a gate on an application's own host. It is no member of the cluster, keeps no data, and needs no
inbound port. It learns the members and their routes, and then balances, retries and resumes like
their gates. The members check each request's API key, limits and path.

BUNDLE is the directory app-gate that "hactl init" writes, or the gate.yaml in it. Flags override
that file. The first SIGINT or SIGTERM lets running requests finish, and a second one cuts them.
On Linux, "hanode reload PID" switches it to a new binary or bundle without refusing a connection,
and a gate that hangs is restarted. A gate that reaches no member reads the bundle's members again.`,
		Example: `  hanode gate app-gate
  hanode gate --members gpu1:7001,gpu2:7001 --tls-cert gate.pem --tls-key gate.key --tls-ca ca.pem`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return usageError{fmt.Errorf("unexpected argument %q", args[1])}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			bundle := ""
			if len(args) == 1 {
				bundle = args[0]
			}
			load := func() (config.AppGate, error) { return config.LoadAppGate(bundle, cmd.Flags()) }
			return runAppGate(cmd.Context(), load, cmd.ErrOrStderr())
		},
	}
	config.DefineAppGateFlags(cmd.Flags())
	return cmd
}

// checkGateRole keeps more powerful keys off applications' hosts.
func checkGateRole(leaf *x509.Certificate) error {
	who, err := auth.FromCertificate(leaf)
	if err == nil && who.Role != auth.Gate {
		err = fmt.Errorf(
			"certificate %q does not have the role gate: issue one with 'hactl cert issue NAME --role gate'",
			who.Name,
		)
	}
	return err
}

// currentMembers returns the members of a running gate's bundle. They may be reached only with the
// TLS settings that the bundle has now.
func currentMembers(running config.AppGate, load func() (config.AppGate, error)) ([]string, error) {
	now, err := load()
	if err != nil {
		return nil, err
	}
	if now.TLS != running.TLS {
		return nil, errors.New("its tls settings have changed, so reload the gate")
	}
	return now.Members, nil
}

func runAppGate(ctx context.Context, load func() (config.AppGate, error), stderr io.Writer) error {
	o, err := load()
	if err != nil {
		return usageError{err}
	}
	host, _ := os.Hostname() // it is only a label
	cfg := appgate.Config{
		Name:        cmp.Or(o.Name, host),
		Members:     o.Members,
		ReadMembers: func() ([]string, error) { return currentMembers(o, load) },
		Credentials: insecure.NewCredentials(),
		Logger:      slog.New(slog.NewTextHandler(stderr, nil)),
		NeedsKeys:   o.NeedsKeys(),
		AccessLog:   o.AccessLog,
		StopTimeout: o.StopTimeout,
		Idle:        debug.FreeOSMemory,
	}
	if o.TLS.Cert != "" {
		cert, err := tlscert.OpenClient(tlscert.Files{Cert: o.TLS.Cert, Key: o.TLS.Key, CA: o.TLS.CA}, checkGateRole)
		if err != nil {
			return usageError{err}
		}
		cfg.Credentials = cert.Mutual()
		cfg.Certificate = cert.MutualLeaf
		cfg.RenewCredentials = func(ctx context.Context) {
			_ = tlscert.NewReloader([]*tlscert.Certificate{cert}, func() {}, cfg.Logger).Run(ctx) // it ends with ctx
		}
	}
	return serveAppGate(ctx, cfg, o.Listen)
}
