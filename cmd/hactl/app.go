// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/apply"
)

const (
	defaultEndpoint = "127.0.0.1:7001"
	// moveTimeout is the default of --timeout for failover, and for switchover beside the time
	// that the group drains, archiveTimeout for whole snapshots.
	moveTimeout    = time.Minute
	archiveTimeout = 10 * time.Minute
	// loginTime is added to those defaults for a connection through ssh.
	loginTime = 20 * time.Second
)

// app is one run of hactl: the streams and the flags that all commands share.
type app struct {
	in io.Reader
	// out escapes what is written to it; see escaper.
	out io.Writer
	// err does the same for standard error.
	err io.Writer
	// raw is standard output without escaping, for values and archives. It is nil on a terminal.
	raw     io.Writer
	format  string
	timeout time.Duration // 0: the command's default
	verbose bool
	// columns is the width of the terminal that out is, 0: it is none.
	columns int
	// contextName chooses a context; empty: the current one.
	contextName string
	target      target
	// endpoints are where the client connects to.
	endpoints []string
	// secure is how connections are secured, nil: they are not.
	secure *tls.Config
	// tunneled is set if connections go through ssh.
	tunneled bool
	// options are those that clients are made with.
	options client.Options
	// client is that of all calls of the command, as it remembers which endpoint answers. nil:
	// nothing was asked yet.
	client *client.Client
	// lost is what the newest look for a majority has found, nil: nothing is wrong.
	lost atomic.Pointer[majorityError]
	// compared guards the check that all endpoints belong to one cluster.
	compared sync.Once
	// started: the command line was understood and a command runs.
	started bool
	// patient: --timeout was given.
	patient bool
}

// run is main without the process around it.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	a := &app{in: stdin, out: escaper{stdout}, err: escaper{stderr}, columns: columnsOf(stdout)}
	if asTerminal(stdout) == nil {
		a.raw = stdout
	}
	root := a.root()
	root.SetArgs(args)
	root.SetIn(stdin)
	root.SetOut(a.out)
	root.SetErr(a.err)
	cmd, err := root.ExecuteContextC(ctx)
	if closeErr := a.close(); err == nil {
		err = closeErr
	}
	if err == nil {
		return exitOK
	}
	if !a.started {
		err = usageError{err}
	}
	report(a.err, cmd.CommandPath(), err)
	return exitCode(err)
}

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "hactl",
		Short: "Operate a hastate cluster",
		Long: `hactl shows and changes the state of a hastate cluster: primaries, members, models,
sessions and snapshots. 'hactl apply' sets up and changes a fleet, and 'hactl preset test URL'
checks a model server.

Exit codes: 0 ok, 1 failed, 2 usage, 3 no leader, 4 outcome unknown, 5 permission denied,
6 something differs (apply --dry-run), 7 there is a problem (status --check).`,
		SilenceErrors: true, SilenceUsage: true, SuggestionsMinimumDistance: 2,
		Args: cobra.ArbitraryArgs,
		RunE: chooseCommand,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			a.format = input.Keyword(a.format)
			if !slices.Contains(formats, a.format) {
				return fmt.Errorf("output format %q is not known: use %s", a.format, strings.Join(formats, ", "))
			}
			if a.timeout < 0 {
				return fmt.Errorf("timeout %v is negative", a.timeout)
			}
			a.target.Endpoints = cleanEndpoints(a.target.Endpoints)
			a.started = true
			a.patient = a.timeout > 0
			return nil
		},
	}
	root.SetFlagErrorFunc(nearFlag)
	f := root.PersistentFlags()
	f.StringVarP(&a.format, "output", "o", formatTable,
		"output `format`: table, wide (all columns, nothing shortened), json or yaml")
	f.DurationVar(&a.timeout, "timeout", 0,
		"timeout of the command (default 10s, or 1s if all nodes refuse connections; "+
			"failover 1m, switchover 1m plus the drain timeout, snapshot restore 10m)")
	f.BoolVarP(&a.verbose, "verbose", "v", false, "log each attempt to stderr")
	f.StringVar(&a.contextName, "context", "", "context of the config file to use; overrides $HACTL_ENDPOINTS")
	f.StringSliceVar(&a.target.Endpoints, "endpoints", nil,
		"`host:port` of nodes, comma-separated (default those of --context, $HACTL_ENDPOINTS, the current context, or "+
			defaultEndpoint+
			"). The current context's TLS settings apply only to its own endpoints: "+
			"for others, give --context or TLS flags")
	f.StringVar(&a.target.TLSCA, "tls-ca", "", "PEM `file` with the CA certificates to trust")
	f.StringVar(&a.target.TLSCert, "tls-cert", "", "PEM `file` with the client certificate")
	f.StringVar(&a.target.TLSKey, "tls-key", "", "PEM `file` with the private key of the client certificate")
	f.BoolVar(&a.target.Plaintext, "plaintext", false, "allow connections without TLS to other machines")
	f.BoolVar(&a.target.SSH, "ssh", false,
		"reach each node through ssh to its host; 'hactl apply' sets this in its context where the ports are private")
	_ = root.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp))
	root.AddCommand(
		a.statusCmd(), a.primaryCmd(), a.watchCmd(), a.switchoverCmd(), a.failoverCmd(), a.drillCmd(), a.upCmd(),
		a.groupCmd(), a.historyCmd(), a.availabilityCmd(), a.memberCmd(), a.clusterCmd(), a.leaderCmd(), a.sessionCmd(),
		a.modelCmd(), a.rolloutCmd(), a.presetCmd(), a.snapshotCmd(), a.backupCmd(), a.contextCmd(), a.versionCmd(),
		a.recoverCmd(), a.certCmd(), a.authCmd(), a.auditCmd(), a.dashboardCmd(), a.chartCmd(), a.initCmd(),
		a.applyCmd(), a.restartCmd(), a.logsCmd(), a.resetCmd(), a.debugCmd(), a.loginCmd(), a.lockoutCmd(),
		a.hostCmd(),
	)
	groupCommands(root)
	a.addVersionFlag(root)
	acceptInputForms(root)
	root.InitDefaultCompletionCmd()
	for _, cmd := range root.Commands() {
		if cmd.Name() == "completion" {
			cmd.RunE = chooseCommand
			cmd.Args = cobra.ArbitraryArgs
		}
	}
	return root
}

// acceptInputForms applies input.Flags to cmd and its subcommands.
func acceptInputForms(cmd *cobra.Command) {
	input.Flags(cmd.Flags())
	input.Flags(cmd.PersistentFlags())
	for _, sub := range cmd.Commands() {
		acceptInputForms(sub)
	}
}

// chooseCommand runs a command that only has subcommands.
func chooseCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return usagef("%s needs a command", cmd.CommandPath())
	}
	text := fmt.Sprintf("%s has no command %q", cmd.CommandPath(), args[0])
	if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
		text += ": did you mean " + strings.Join(near, " or ") + "?"
	}
	return usagef("%s", text)
}

// nearFlag adds to the error of an unknown flag those that are nearly called so.
func nearFlag(cmd *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if !errors.As(err, &unknown) || len(unknown.GetSpecifiedName()) < 2 {
		return err
	}
	names := &cobra.Command{SuggestionsMinimumDistance: 2} // cobra knows what is near only for commands
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		names.AddCommand(&cobra.Command{Use: f.Name, Run: func(*cobra.Command, []string) {}})
	})
	if near := names.SuggestionsFor(unknown.GetSpecifiedName()); len(near) > 0 {
		return fmt.Errorf("%w: did you mean --%s?", err, strings.Join(near, " or --"))
	}
	return err
}

// exactly is for commands that take n words, and shows which.
func exactly(n int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != n {
			return usagef("wrong number of arguments: %d needed, %d given: %s", n, len(args), cmd.UseLine())
		}
		return nil
	}
}

// noun makes a command that only has subcommands.
func noun(use, short string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use:                        use,
		Short:                      short,
		Args:                       cobra.ArbitraryArgs,
		RunE:                       chooseCommand,
		SuggestionsMinimumDistance: 2,
	}
	cmd.AddCommand(commands...)
	return cmd
}

// locate finds out where the cluster is, and how to reach it: see resolveTarget.
func (a *app) locate() error {
	if len(a.endpoints) > 0 {
		return nil
	}
	t, err := a.resolveTarget()
	if err != nil {
		return err
	}
	for _, e := range t.Endpoints {
		if err := checkEndpoint(e); err != nil {
			return err
		}
	}
	o := client.Options{
		Endpoints:      t.Endpoints,
		NoDiscovery:    true, // the operator chooses which nodes to ask
		AllowPlaintext: t.Plaintext,
		Name:           "hactl",
		Logger:         a.logger(),
	}
	if t.usesTLS() {
		a.secure, err = t.tlsConfig()
		if err != nil {
			return err
		}
		o.DialOptions = append(o.DialOptions, grpc.WithTransportCredentials(credentials.NewTLS(a.secure)))
	}
	a.tunneled = t.SSH
	if t.SSH {
		apply.ThroughSSH(&o)
	}
	// The client gets them, too.
	a.options = o
	a.endpoints = slices.Clone(t.Endpoints)
	return nil
}

// connect returns the client of the command, which close ends.
func (a *app) connect() (*client.Client, error) {
	if a.client != nil {
		return a.client, nil
	}
	if err := a.locate(); err != nil {
		return nil, err
	}
	c, err := client.Dial(a.options)
	if err != nil {
		return nil, adviceError{
			err,
			"correct --endpoints; to other machines give --tls-ca (and --tls-cert, --tls-key), " +
				"or --context for the TLS settings of a context, or allow --plaintext",
		}
	}
	a.client = c
	return c, nil
}

// close ends the client, if there is one.
func (a *app) close() error {
	if a.client == nil {
		return nil
	}
	return a.client.Close()
}

// checkEndpoint takes a host:port, or a target of gRPC with a scheme.
func checkEndpoint(text string) error {
	if u, err := url.Parse(text); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		return usageError{
			adviceError{
				fmt.Errorf("endpoint %q is a URL, but host:port is expected", text),
				"write " + cmp.Or(u.Host, "HOST:PORT") + ", with the port of hanode's --listen",
			},
		}
	}
	if strings.Contains(text, "://") || strings.HasPrefix(text, "unix:") {
		return nil
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil || host == "" || port == "" || strings.Contains(port, "/") {
		return usageError{
			adviceError{
				fmt.Errorf("endpoint %q is not host:port", text),
				"write it as 10.0.0.1:7001, with the port of hanode's --listen",
			},
		}
	}
	return nil
}

func (a *app) logger() *slog.Logger {
	if !a.verbose {
		return slog.New(hints{a.err, new(atomic.Pointer[time.Time])})
	}
	return slog.New(slog.NewTextHandler(a.err, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func (t target) tlsConfig() (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS13}
	if t.TLSCA != "" {
		pem, err := input.ReadPEM(t.TLSCA)
		if err != nil {
			return nil, fmt.Errorf("read CA file: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%w: %s holds no PEM certificate", hastate.ErrInvalid, t.TLSCA)
		}
	}
	if t.TLSCert != "" || t.TLSKey != "" {
		if t.TLSCert == "" || t.TLSKey == "" {
			return nil, usagef("--tls-cert and --tls-key must be given together")
		}
		cert, certErr := input.ReadPEM(t.TLSCert)
		key, keyErr := input.ReadPEM(t.TLSKey)
		pair, err := input.KeyPair(cert, key)
		if err := cmp.Or(certErr, keyErr, err); err != nil {
			return nil, adviceError{
				fmt.Errorf("load client certificate %s with key %s: %w", t.TLSCert, t.TLSKey, err),
				"fix --tls-cert and --tls-key, or the files they name",
			}
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg, nil
}

// within returns the context of a command with its deadline.
func (a *app) within(cmd *cobra.Command, byDefault time.Duration) (context.Context, context.CancelFunc) {
	if a.tunneled {
		byDefault += loginTime
	}
	if a.timeout > 0 {
		byDefault = a.timeout
	}
	return context.WithTimeout(cmd.Context(), byDefault)
}

// with runs fn with the client and the deadline of the command.
func (a *app) with(
	cmd *cobra.Command,
	byDefault time.Duration,
	fn func(ctx context.Context, c *client.Client) error,
) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	a.compared.Do(func() { a.warnOfMixedClusters(cmd) })
	ctx, cancel := a.within(cmd, byDefault)
	defer cancel()
	return a.unlessHopeless(ctx, needsLeader(cmd), func(ctx context.Context) error { return fn(ctx, c) })
}

// call runs one RPC and returns its reply.
func call[R any](
	a *app,
	cmd *cobra.Command,
	kind client.Kind,
	byDefault time.Duration,
	rpc func(ctx context.Context, cc grpc.ClientConnInterface) (R, error),
) (R, error) {
	var reply R
	err := a.with(cmd, byDefault, func(ctx context.Context, c *client.Client) error {
		if kind == client.Repeatable {
			defer a.tell(ctx, "for an answer from "+strings.Join(a.endpoints, ", "))()
		}
		return c.Call(ctx, kind, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			reply, err = rpc(ctx, cc)
			return err
		})
	})
	return reply, err
}

// terminal is where somebody can answer a question, nil if nobody can.
func (a *app) terminal() *os.File { return asTerminal(a.in) }

// confirm asks before something is destroyed. Without a terminal to ask on, yes
// must have been given.
func (a *app) confirm(yes bool, question string) error {
	if yes {
		return nil
	}
	f := a.terminal()
	if f == nil {
		return usageError{
			adviceError{fmt.Errorf("not confirmed: %s", question), "nothing was done: repeat it with --yes to confirm"},
		}
	}
	if _, err := fmt.Fprintf(a.err, "%s [y/N] ", oneLine(question)); err != nil {
		return fmt.Errorf("ask: %w", err)
	}
	answer, err := bufio.NewReader(f).ReadString('\n')
	if err != nil && err != io.EOF {
		return fmt.Errorf("read answer: %w", err)
	}
	if s := strings.ToLower(strings.TrimSpace(answer)); s != "y" && s != "yes" {
		return adviceError{fmt.Errorf("not confirmed"), "nothing was done"}
	}
	return nil
}
