// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/tlscert"
)

// This file builds on every system: "hanode gate" is the one command that does not need Linux.

const appGateConfigFile = "gate.yaml"

// usageError is a mistake in flags, environment or file.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// appGateOptions are the keys of a bundle's gate.yaml. Each has a flag.
type appGateOptions struct {
	Listen  string   `yaml:"listen"`
	Members []string `yaml:"members" input:"list"`
	TLS     struct {
		Cert string `yaml:"cert"`
		Key  string `yaml:"key"`
		CA   string `yaml:"ca"`
	} `yaml:"tls"`
	Name           string        `yaml:"name"`
	AllowPlaintext bool          `yaml:"allow_plaintext"`
	AccessLog      bool          `yaml:"access_log"`
	StopTimeout    time.Duration `yaml:"stop_timeout"`
}

func newAppGateCommand() *cobra.Command {
	o := appGateOptions{Listen: "127.0.0.1:7080", StopTimeout: 10 * time.Minute}
	cmd := &cobra.Command{
		Use:   "gate [BUNDLE]",
		Short: "Run a gate beside an application, so that its streams survive the loss of any host",
		Long: `Run a gate on an application's own host. It is no member of the cluster, keeps no data, and needs no
inbound port. It learns the members and their routes, and then balances, retries and resumes like
their gates. The members check each request's API key, limits and path.

BUNDLE is the directory app-gate that "hactl init" writes, or the gate.yaml in it. Flags override
that file. The first SIGINT or SIGTERM lets running requests finish, and a second one cuts them.
On Linux, "hanode reload PID" switches it to a new binary or bundle without refusing a connection.`,
		Example: `  hanode gate app-gate
  hanode gate --members gpu1:7001,gpu2:7001 --tls-cert gate.pem --tls-key gate.key --tls-ca ca.pem`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return usageError{fmt.Errorf("unexpected argument %q", args[1])}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				if err := o.read(args[0], cmd.Flags().Changed); err != nil {
					return usageError{err}
				}
			}
			return o.run(cmd.Context(), cmd.ErrOrStderr())
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Listen, "listen", o.Listen, "address for the application, without TLS")
	f.Var(input.ListValue(&o.Members), "members",
		"host:port of the members' --listen, comma-separated; one must be reachable at the start")
	f.StringVar(&o.TLS.Cert, "tls-cert", "", "certificate with the role gate, PEM; reloaded when it changes")
	f.StringVar(&o.TLS.Key, "tls-key", "", "private key of that certificate, PEM, unencrypted")
	f.StringVar(&o.TLS.CA, "tls-ca", "", "CA certificates of the cluster, PEM")
	f.StringVar(&o.Name, "name", "", "name in hactl status (default: the host name)")
	f.BoolVar(&o.AllowPlaintext, "allow-plaintext", false,
		"allow a --listen address that is not loopback, and members on other machines without TLS")
	f.BoolVar(&o.AccessLog, "access-log", false, "log each request")
	f.DurationVar(&o.StopTimeout, "stop-timeout", o.StopTimeout,
		"how long running requests may take after SIGINT or SIGTERM")
	input.Flags(f)
	return cmd
}

// read takes from a bundle what no flag has set.
func (o *appGateOptions) read(path string, flagged func(name string) bool) error {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, appGateConfigFile)
	}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf(`%w: give the directory app-gate that "hactl init" writes`, err)
	}
	if err != nil {
		return err
	}
	file := appGateOptions{Listen: o.Listen, StopTimeout: o.StopTimeout}
	if err := input.DecodeYAML(data, &file); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	for _, name := range []*string{&file.TLS.Cert, &file.TLS.Key, &file.TLS.CA} {
		if *name != "" && !filepath.IsAbs(*name) {
			*name = filepath.Join(filepath.Dir(path), *name)
		}
	}
	for flag, take := range map[string]func(){
		"listen":          func() { o.Listen = file.Listen },
		"members":         func() { o.Members = file.Members },
		"name":            func() { o.Name = file.Name },
		"tls-cert":        func() { o.TLS.Cert = file.TLS.Cert },
		"tls-key":         func() { o.TLS.Key = file.TLS.Key },
		"tls-ca":          func() { o.TLS.CA = file.TLS.CA },
		"allow-plaintext": func() { o.AllowPlaintext = file.AllowPlaintext },
		"access-log":      func() { o.AccessLog = file.AccessLog },
		"stop-timeout":    func() { o.StopTimeout = file.StopTimeout },
	} {
		if !flagged(flag) {
			take()
		}
	}
	return nil
}

func (o *appGateOptions) check() error {
	secure := o.TLS.Cert != "" || o.TLS.Key != "" || o.TLS.CA != ""
	o.Listen = input.Address(o.Listen)
	switch host, _, err := net.SplitHostPort(o.Listen); {
	case err != nil:
		return fmt.Errorf("the listen address %q is not host:port", o.Listen)
	case !input.Loopback(host) && !o.AllowPlaintext:
		return fmt.Errorf("the listen address %q is not loopback, and this gate serves no TLS: "+
			"run it on the application's host, or pass --allow-plaintext",
			o.Listen)
	case len(o.Members) == 0:
		return errors.New(`no members: give the directory app-gate that "hactl init" writes, or --members`)
	case secure && (o.TLS.Cert == "" || o.TLS.Key == "" || o.TLS.CA == ""):
		return errors.New("tls needs all of cert, key and ca")
	case o.StopTimeout < 0:
		return errors.New("the stop timeout must not be negative")
	}
	for i, member := range o.Members {
		o.Members[i] = input.Address(member)
		host, _, err := net.SplitHostPort(o.Members[i])
		if err != nil || input.RefuseURL(o.Members[i]) != nil {
			return fmt.Errorf("member %q is not host:port: use a node's --listen address, such as gpu1:7001", member)
		}
		if !secure && !input.Loopback(host) && !o.AllowPlaintext {
			return fmt.Errorf(
				"member %s is on another machine and there is no TLS: give a certificate, or pass --allow-plaintext",
				member,
			)
		}
	}
	return nil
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

func (o *appGateOptions) run(ctx context.Context, stderr io.Writer) error {
	if err := o.check(); err != nil {
		return usageError{err}
	}
	host, _ := os.Hostname() // it is only a label
	cfg := appgate.Config{
		Name:        cmp.Or(o.Name, host),
		Members:     o.Members,
		Credentials: insecure.NewCredentials(),
		Logger:      slog.New(slog.NewTextHandler(stderr, nil)),
		AccessLog:   o.AccessLog,
		StopTimeout: o.StopTimeout,
		Idle:        debug.FreeOSMemory,
	}
	var reloading sync.WaitGroup
	defer reloading.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if o.TLS.Cert != "" {
		cert, err := tlscert.OpenClient(tlscert.Files{Cert: o.TLS.Cert, Key: o.TLS.Key, CA: o.TLS.CA}, checkGateRole)
		if err != nil {
			return usageError{err}
		}
		cfg.Credentials = cert.Mutual()
		cfg.Certificate = cert.MutualLeaf
		// It ends with ctx.
		reloading.Go(func() { _ = tlscert.NewReloader([]*tlscert.Certificate{cert}, func() {}, cfg.Logger).Run(ctx) })
	}
	return serveAppGate(ctx, cfg, o.Listen)
}
