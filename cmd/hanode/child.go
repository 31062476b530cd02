// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/hanode/console"
	"github.com/hastate/hastate/internal/reload/reloader"
	"github.com/hastate/hastate/node"
)

const (
	// outputMemory is how much of the server's output is kept while nobody reads it.
	outputMemory = 1 << 20
)

// commandArgs takes what is behind "--" as the command of the model server, and nothing else.
func commandArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
		return usageError{fmt.Errorf("unexpected argument %q: the command of a model server follows --", args[0])}
	}
	return nil
}

// server is the model server that this process has started.
type server struct {
	*child.Child
	group string
	log   *slog.Logger
	// output passes on what it prints, to file if that is set.
	output *console.AsyncWriter
	file   io.Closer
	// gateFenced is set if it can keep running through a reload.
	gateFenced bool
	// check is nil if it has none.
	check *child.StartCheck
	// copies are the certificate's files for its container, if any.
	copies certificateCopies
	// vacateTimeout is how long a worker's stop waits for the head to move its requests.
	vacateTimeout time.Duration
}

// newServer prepares the model server that the options name, and tells the node's configuration
// of it; nil: somebody else runs it.
func newServer(o config.Options, cfg *node.Config) (*server, error) {
	c := o.Child
	if len(c.Command) == 0 && len(c.SpareGPUs) > 0 {
		return nil, errors.New("a spare needs the model server's command: hanode run ... -- COMMAND")
	}
	if len(c.Command) == 0 && (c.IsWorker() || len(c.Workers) > 0) {
		return nil, errors.New("a rank of a server across hosts needs child.command")
	}
	if len(c.Command) == 0 {
		return nil, nil //nolint:nilnil // there is none
	}
	if c.IsWorker() {
		return newWorker(o, cfg)
	}
	if len(cfg.Instances) != 1 {
		return nil, fmt.Errorf("there are %d instances and the command of one model server: "+
			"say with --instance-kind, --instance-target and --instance-address how it is reached",
			len(cfg.Instances))
	}
	if err := cmp.Or(c.Validate(), o.ValidateSpare()); err != nil {
		return nil, err
	}
	in := &cfg.Instances[0]
	if len(c.SpareGPUs) > 0 {
		in.Attach.Standby = cmp.Or(in.Attach.Standby, adapter.StandbyCold)
	}
	version := in.Version
	briefing, copies, err := brief(o, *in)
	if err != nil {
		return nil, err
	}
	if child.TakesModel(c.Command) {
		if version == nil {
			return nil, fmt.Errorf("the command has one of %s: "+
				"say with --instance-version NAME:VERSION what it is started with until the group wants another",
				strings.Join(child.Placeholders, ", "))
		}
		in.Version = nil // the child knows which one runs
	}
	s, err := openServer(o, cfg.Logger, child.Config{
		Model:      version,
		Briefing:   briefing,
		Once:       c.Restart == config.RestartNever,
		Cold:       in.Attach.Standby == adapter.StandbyCold,
		HidesSleep: kinds.Of(in.Attach.Kind).HidesSleep,
	})
	if err != nil {
		return nil, err
	}
	s.group = cmp.Or(in.Group, hastate.DefaultGroup)
	s.copies = copies
	in.Open = s.Attach
	in.Kill = s.Kill
	in.Metrics = s.Metrics(s.group)
	// The gate of a node that hangs forwards nothing, so the keeper need not kill a server that it
	// fences.
	s.gateFenced = cfg.FenceOf(*in) == adapter.FenceGate
	if !s.gateFenced {
		in.OnLease = s.tellKeeper
	}
	if err := s.checkContainer(c.Command, in.Attach.Kind); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// newWorker prepares a rank that the node of its head starts and stops. It has no instance.
func newWorker(o config.Options, cfg *node.Config) (*server, error) {
	if len(cfg.Instances) > 0 || o.TLS.CA == "" {
		return nil, errors.New("a worker runs the commands of its head, so it needs tls, and can have no instance")
	}
	if err := o.Child.Validate(); err != nil {
		return nil, err
	}
	head := child.Head{NodeID: o.Child.Head.NodeID, Variables: o.Child.Head.Variables}
	s, err := openServer(o, cfg.Logger, child.Config{Head: head})
	if err != nil {
		return nil, err
	}
	s.gateFenced = true // it serves only through its head
	s.vacateTimeout = o.Gate.StopTimeout
	return s, nil
}

// openServer completes a server's configuration from the options, and opens its log.
func openServer(o config.Options, log *slog.Logger, cfg child.Config) (*server, error) {
	c := o.Child
	if err := o.CheckServerCredentials(); err != nil {
		return nil, err
	}
	mark, err := filepath.Abs(o.DataDir)
	if err != nil {
		return nil, fmt.Errorf("resolve the data directory: %w", err)
	}
	s := &server{log: log, check: newStartCheck(o, log)}
	to := io.Writer(os.Stderr)
	_, program := child.Unwrap(c.Command)
	prefix := filepath.Base(program[0]) + ": "
	if c.Log != "" {
		file, err := child.OpenRotated(c.Log, c.LogBytes)
		if err != nil {
			return nil, err
		}
		to = file
		prefix = ""
		s.file = file
	}
	s.output = console.NewAsyncWriter(to, outputMemory)

	cfg.Command = c.Command
	cfg.Mark = o.NodeID + " " + mark
	cfg.Crashes = c.Crashes
	cfg.Window = c.Window
	cfg.StartTimeout = c.StartTimeout
	cfg.StopTimeout = c.StopTimeout
	cfg.SpareGPUs = c.SpareGPUs
	cfg.RankHosts = rankHosts(o)
	cfg.Confinement = confinementOf(o)
	cfg.Withheld = withheldVariables(o, cfg.Confinement)
	cfg.Check = s.check
	cfg.Output = child.Lines(s.output, prefix)
	cfg.Logger = log
	s.check.Confine(cfg.Confinement)
	warnOfReadableKey(o, cfg.Confinement, log)
	if os.Getenv(provision.WeightsDaemonVariable) != "" {
		cfg.Daemon = mark
	}
	for _, w := range c.Workers {
		cfg.Workers = append(cfg.Workers, child.Worker{
			NodeID: w.NodeID, Host: cmp.Or(w.Host, w.NodeID), Command: w.Command,
		})
	}
	s.Child, err = child.New(cfg)
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// newStartCheck returns the server's check, or nil.
func newStartCheck(o config.Options, log *slog.Logger) *child.StartCheck {
	command, mayLackGPU := o.CheckCommand()
	if mayLackGPU {
		return child.NewGPUCheck(command, o.DataDir, log)
	}
	return child.NewStartCheck(command, o.DataDir, log)
}

// rankHosts returns child.Config.RankHosts.
func rankHosts(o config.Options) (hosts []string) {
	for _, address := range append([]string{cmp.Or(o.Advertise, o.Listen)}, o.Join...) {
		if host, _, err := net.SplitHostPort(address); err == nil {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// checkContainer logs or returns what is wrong with a command that starts a container.
func (s *server) checkContainer(command []string, kind string) error {
	run, _ := container.Parse(command) // child.New has checked it
	if run == nil {
		if container.IsWrapped(command) {
			s.log.Warn(container.WrappedWarning)
		}
		return nil
	}
	facts := kinds.Of(kind).Init
	if warning := run.CacheWarning(facts.CacheDir, facts.CacheVariable, os.Getenv(facts.CacheVariable)); warning != "" {
		s.log.Warn(warning)
	}
	if !s.gateFenced {
		return errors.New("a model server in a container needs the fence 'gate', " +
			"because its runtime may fail to kill it in time: " +
			"add --gate-listen and --instance-fence gate, and publish the server's port on 127.0.0.1 only")
	}
	return nil
}

// tellKeeper has the keeper kill the server when its lease expires, even if this process hangs.
func (s *server) tellKeeper(l node.LeaseChange) {
	if l.Ended {
		l.Until = 0
	}
	s.Lease(l.Until)
}

// adopt takes over from the previous process, if there is one. s may be nil.
func (s *server) adopt(r *reloader.Reloader) error {
	if s == nil {
		return r.Adopt(nil, false)
	}
	return r.Adopt(s.Child, s.gateFenced)
}

func (s *server) close() error {
	s.output.Close(logPatience)
	if s.file == nil {
		return nil
	}
	return s.file.Close()
}

// vacateWorker lets the head stop a worker's rank in order, before the node stops for a cause.
func (s *server) vacateWorker(ctx context.Context, cause error) {
	if !s.IsWorker() || errors.Is(cause, node.ErrReload) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.vacateTimeout)
	defer cancel()
	if err := s.VacateToStop(ctx); err != nil {
		s.log.Warn("stopping the rank anyway", "reason", err)
	}
}

// serve runs the node, and the model server for as long: it is ended when the node has handed over.
// If the server ends for good by itself the node hands over and ends, too; the error is then a
// *child.EndedError.
func serve(ctx context.Context, n *node.Node, s *server, r *reloader.Reloader) error {
	if s == nil {
		return n.Run(ctx)
	}
	again := make(chan os.Signal, 1)
	signal.Notify(again, syscall.SIGUSR1)
	defer signal.Stop(again)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	if want := n.Wanted(s.group); want != nil && !r.InheritsServer() {
		if err := s.Use(ctx, want); err != nil {
			s.log.Warn("cannot start the model server with its group's desired model", "error", err)
		}
	}
	var tasks sync.WaitGroup
	var last error
	s.copies.update(s.log)
	tasks.Go(func() { s.copies.follow(ctx, s.log) })
	tasks.Go(func() {
		last = s.Run(life)
		cancel(node.ErrServerEnded)
	})
	running, stopNode := context.WithCancelCause(adapter.WithRank(context.WithoutCancel(ctx), s.Child))
	defer stopNode(nil)
	tasks.Go(func() {
		for {
			select {
			case <-again:
				s.Again()
			case <-ctx.Done():
				s.vacateWorker(running, context.Cause(ctx))
				s.Leave() // while the node hands over: a new one would only be in the way
				stopNode(context.Cause(ctx))
				return
			}
		}
	})
	tasks.Go(func() { s.check.Run(ctx) })
	err := n.Run(running)
	stopNode(nil)
	if err == nil && s.gateFenced && errors.Is(context.Cause(ctx), node.ErrReload) {
		err = r.Release(s.Child)
	}
	cancel(nil)
	end()
	tasks.Wait()
	if how, ok := errors.AsType[*child.EndedError](last); ok && how.Code == 0 {
		last = nil
	}
	return errors.Join(err, last, s.close())
}
