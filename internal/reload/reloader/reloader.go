// SPDX-License-Identifier: Apache-2.0

//go:build linux

// Package reloader has the steps by which a running node switches to a new binary or configuration.
//
// "hanode reload" calls Reload, which sends a Request to the node's control socket. Then:
//
//  1. Watch starts the new binary once only to Check its configuration. A failure refuses the
//     reload, and the node runs on.
//  2. The node gives up its leases, and Release keeps its model server running. The leader keeps
//     the role of such a server for the next process. Any other role moves, as in a stop.
//  3. Replace starts the next process, which inherits the listeners and calls Adopt. If that fails,
//     Replace starts the old binary with the old options instead.
//  4. The old gate finishes its requests. The first process then stays as the parent of all later
//     ones, so that systemd keeps watching the same PID.
//
// An application gate has simpler steps, which are in app_gate.go.
//
// Different releases talk to each other here, so the JSON of handover, Request and Response must
// stay compatible. Package reload passes the files between the processes.
package reloader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/priority"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/hanode/console"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/node"
)

const (
	// checkTimeout bounds the new process's validation of its configuration.
	checkTimeout = time.Minute
	// openTimeout bounds its opening of the data directory.
	openTimeout = 10 * time.Minute
	// retireTimeout is how long a replaced process serves its remaining requests. A session may end
	// with its stream, which stays open for as long as a browser's page does.
	retireTimeout = 7 * 24 * time.Hour
	// runningBinary stays valid when the file is replaced.
	runningBinary = "/proc/self/exe"
	// StopDrain is the least time that a stop waits for requests that began before a reload.
	StopDrain = 10 * time.Second

	alreadyReloading = "the node is already reloading or stopping"
)

// serverFiles names the files of child.Release.
func serverFiles(r *child.Released) []string {
	names := []string{"server orders", "server reports", "server output"}
	for _, gpu := range r.SpareGPUs {
		names = append(names, "lock of GPU "+gpu)
	}
	return names
}

// handover is what a process tells the next one, which may be another release.
type handover struct {
	// CheckOnly makes it validate its configuration and exit.
	CheckOnly bool
	// AsksForRoles and AsksForVersion are always set. They ask for the roleIdentity and the server's
	// fixed version in the reply of that check.
	AsksForRoles   bool
	AsksForVersion bool
	NodeID         string
	DataDir        string
	Nice           int
	Server         *child.Released
	Spare          *child.SpareState
	// Options replace its own. They are set only for the same binary.
	Options *config.Options
	// GateServes is set by an application gate that serves until the next one takes over.
	GateServes bool
	Watchdog   Watchdog `json:",omitzero"`
	// RunID is explained at reload.WithRunID.
	RunID uint64 `json:",omitzero"`
}

// Reloader takes a node over from the previous process, and passes it to the next.
type Reloader struct {
	*reload.Process
	previous handover
	options  config.Options
	log      *slog.Logger
	control  net.Listener
	// Environ is the environment without node.env, which the next process reads again. It may be
	// nil.
	Environ []string
	// Watchdog is zero without systemd.
	Watchdog Watchdog
	// runID is set by ShareRunID.
	runID uint64
	// server is nil unless this node starts its model server.
	server *child.Child
	// identity is the serverIdentity of this process.
	identity string
	// accepted is the reload in progress.
	accepted reloadRequest
	// warnings are for the caller of that reload.
	warnings []string
	// released is the model server that keeps running for the next process, or nil.
	released *child.Released
	// nextStart is why the node would not start again, or nil.
	nextStart atomic.Pointer[string]
	// node is set by Watch.
	node atomic.Pointer[node.Node]
	// drain is that of the node's model servers.
	drain drain
}

type reloadRequest struct {
	Request
	// unchanged keeps the running binary and configuration.
	unchanged bool
	respond   func(Response)
}

type contextKey struct{}

// New returns the Reloader of this process, and the arguments without reload.Flag.
func New(args []string) (r *Reloader, rest []string, err error) {
	if len(args) == 0 || args[0] != reload.Flag {
		return &Reloader{Process: reload.First(), Watchdog: watchdogOf(os.Getpid())}, args, nil
	}
	r = &Reloader{}
	r.Process, err = reload.Inherit(&r.previous)
	if err == nil {
		priority.Inherit(r.previous.Nice)
		r.Watchdog = cmp.Or(r.previous.Watchdog, watchdogOf(r.PID()))
	}
	return r, args[1:], err
}

// NewContext returns a context that carries r to the commands.
func NewContext(ctx context.Context, r *Reloader) context.Context {
	return context.WithValue(ctx, contextKey{}, r)
}

// FromContext returns the Reloader in ctx, or else one for a first process.
func FromContext(ctx context.Context) *Reloader {
	if r, ok := ctx.Value(contextKey{}).(*Reloader); ok {
		return r
	}
	return &Reloader{Process: reload.First()}
}

// CheckOnly reports whether this process was started only to call Check.
func (r *Reloader) CheckOnly() bool { return r.previous.CheckOnly }

// InheritedOptions returns the options that the previous process wants kept, or nil.
func (r *Reloader) InheritedOptions() *config.Options { return r.previous.Options }

// InheritsServer reports whether the previous process has left its model server running.
func (r *Reloader) InheritsServer() bool { return r.previous.Server != nil }

// Configure records what the node runs with. Call it before Adopt.
func (r *Reloader) Configure(o config.Options, log *slog.Logger) {
	r.options = o
	r.log = log
}

// Bind implements node.Config.Bind.
func (r *Reloader) Bind(name, address string) (net.Listener, error) {
	return r.Listen(name+" "+address, "tcp", address)
}

// Check reports whether this process could take over with the valid options o. s and gateFenced are
// what it would pass to Adopt.
func (r *Reloader) Check(o config.Options, s *child.Child, gateFenced bool) error {
	if !r.previous.AsksForVersion {
		return feature.RefuseOlder("the running node")
	}
	if o.NodeID != r.previous.NodeID || filepath.Clean(o.DataDir) != filepath.Clean(r.previous.DataDir) {
		return errors.New("a change of node_id or data_dir needs a restart")
	}
	for name, address := range map[string]string{
		"grpc": o.Listen,
		"http": o.HTTPListen,
		"api":  o.APIListen,
		"gate": o.Gate.Listen,
	} {
		if address == "" {
			continue
		}
		if _, err := r.Bind(name, address); err != nil {
			return fmt.Errorf("%w: choose another address, or restart the node if it uses that port itself", err)
		}
	}
	r.Reply(serverIdentity(s, gateFenced) + roleIdentity(o) + versionMark + FixedVersion(o))
	return nil
}

// serverIdentity is equal in two processes if a reload from one to the other keeps the model server
// running. It is "" for a server that every reload restarts.
func serverIdentity(s *child.Child, gateFenced bool) string {
	switch {
	case s == nil:
		return "not started by the node"
	case gateFenced:
		return s.StartDigest()
	}
	return ""
}

// Adopt takes over the previous process's model server, and lets that process retire. s is nil
// unless this node starts its server. Only a gateFenced one can keep running.
func (r *Reloader) Adopt(s *child.Child, gateFenced bool) (err error) {
	r.server = s
	r.identity = serverIdentity(s, gateFenced)
	if s != nil {
		s.AdoptSpareState(r.previous.Spare)
	}
	if s != nil && r.previous.Server != nil {
		var pipes []*os.File
		for _, name := range serverFiles(r.previous.Server) {
			pipes = append(pipes, r.Take(name))
		}
		if err := s.Adopt(r.previous.Server, pipes, gateFenced); err != nil {
			return err
		}
	}
	r.control, err = r.ListenControl()
	if err != nil {
		r.log.Warn("cannot open the control socket; 'hanode reload' will not work", "error", err)
	}
	r.TakeOver()
	return nil
}

// Watch serves the control socket until stop is called. The returned context ends with
// node.ErrReload when a reload has been accepted.
func (r *Reloader) Watch(ctx context.Context, n *node.Node) (_ context.Context, stop func()) {
	r.node.Store(n)
	ctx, cancel := context.WithCancelCause(ctx)
	if r.control == nil {
		r.Close()
		return ctx, func() { cancel(nil) }
	}
	requests := make(chan reloadRequest)
	// stop does not wait for it, because a status request may wait for a stalled disk.
	go reload.Serve(r.control, func(req Request, respond func(Response)) {
		if req.Maintenance != nil {
			go func() { respond(r.maintain(ctx, n, *req.Maintenance)) }() // it ends with ctx
			return
		}
		if !req.Reload {
			respond(r.status(n, req))
			return
		}
		select {
		case requests <- reloadRequest{Request: req, respond: respond}:
		case <-ctx.Done():
			respond(Response{Error: alreadyReloading})
		}
	})
	var preparing sync.WaitGroup
	go r.watchNextStart(ctx) // stop does not wait for it either, for the same reason
	preparing.Go(func() {
		prepare := func(req reloadRequest) error { return r.prepare(ctx, n, req) }
		if r.acceptReload(ctx, requests, n.ReloadRequested(), prepare) {
			cancel(node.ErrReload)
		}
		if !errors.Is(context.Cause(ctx), node.ErrReload) {
			r.Close() // a stopping node must refuse connections, not queue them
		}
	})
	return ctx, func() {
		cancel(nil)
		_ = r.control.Close()
		preparing.Wait()
	}
}

// status responds to a request that asks for no reload.
func (r *Reloader) status(n *node.Node, req Request) Response {
	res := Response{Version: build.Version(), Pending: n.Pending(), Routes: n.RoutingTable()}
	if r.server != nil && req.Startup {
		res.Server = new(r.server.Startup())
	}
	if req.Startup {
		res.Warnings = append(versionWarnings(n, r.options), problem.Lines(r.versionProblems(n))...)
	}
	return res
}

// acceptReload prepares one reload at a time until one succeeds, which becomes r.accepted, or ctx
// ends. It answers every other request. own signals the node's wish to reload itself.
func (r *Reloader) acceptReload(
	ctx context.Context,
	requests <-chan reloadRequest,
	own <-chan struct{},
	prepare func(reloadRequest) error,
) bool {
	for ctx.Err() == nil {
		req := reloadRequest{
			Force:     true,
			unchanged: true,
			respond:   func(Response) {},
		}
		select {
		case req = <-requests:
		case <-own:
		case <-ctx.Done():
			return false
		}
		prepared := make(chan error, 1)
		go func() { prepared <- prepare(req) }()
		err := refuseUntil(prepared, requests)
		if err == nil {
			r.accepted = req
			return true
		}
		r.refuse(req, err)
	}
	return false
}

// refuseUntil refuses requests until it receives a result, which it returns.
func refuseUntil(result <-chan error, requests <-chan reloadRequest) error {
	for {
		select {
		case err := <-result:
			return err
		case req := <-requests:
			req.respond(Response{Error: alreadyReloading})
		}
	}
}

func (r *Reloader) refuse(req reloadRequest, err error) {
	const refused = "reload refused; the node keeps its binary and configuration"
	r.log.Error(refused, "error", err)
	req.respond(Response{Error: refused + "\n" + hastate.Reason(err)})
}

// prepare does the part of a reload that can be undone.
func (r *Reloader) prepare(ctx context.Context, n *node.Node, req reloadRequest) error {
	var nextIdentity string
	checker, err := r.start(ctx, req, &nextIdentity)
	if err != nil {
		return err
	}
	reload.Kill(checker)
	nextIdentity, nextVersion, complete := strings.Cut(nextIdentity, versionMark)
	if !complete {
		return fmt.Errorf("%s is too old for a rollback: go back to the previous release first", r.Executable)
	}
	nextServer, _, _ := strings.Cut(nextIdentity, "\n")
	keepsServer := r.identity != "" && nextServer == r.identity
	if keepsServer {
		ctx = reload.WithServersKept(ctx)
	}
	if !req.Force {
		if err := r.guardReload(ctx, n, keepsServer, nextVersion); err != nil {
			return err
		}
	}
	r.warnings = nil
	if keepsServer {
		r.warnings = relabelWarnings(r.options, nextVersion)
	}
	if r.identity != "" && nextIdentity == r.identity+roleIdentity(r.options) {
		ctx = reload.WithRoles(ctx)
	}
	return n.PrepareReload(ctx, req.Force)
}

// start starts the next process. With a checkReply to fill in, that process only calls Check.
func (r *Reloader) start(ctx context.Context, req reloadRequest, checkReply *string) (*os.Process, error) {
	checkOnly := checkReply != nil
	h := handover{
		CheckOnly:      checkOnly,
		AsksForRoles:   true,
		AsksForVersion: true,
		NodeID:         r.options.NodeID,
		DataDir:        r.options.DataDir,
		Nice:           priority.Original(),
		Server:         r.released,
		Watchdog:       r.Watchdog,
		RunID:          r.runID,
	}
	if r.server != nil {
		h.Spare = r.server.SpareState()
	}
	path := r.Executable
	timeout := openTimeout
	if req.unchanged {
		path = runningBinary
		h.Options = &r.options
	}
	if checkOnly {
		timeout = checkTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if req.Env == nil && !req.unchanged {
		req.Env = r.Environ
	}
	return r.Start(ctx, path, req.Env, h, checkReply)
}

// Release keeps a model server running for the next process.
func (r *Reloader) Release(s *child.Child) (err error) {
	var pipes []*os.File
	r.released, pipes = s.Release()
	for i, pipe := range pipes {
		err = errors.Join(err, r.Keep(serverFiles(r.released)[i], pipe), pipe.Close())
	}
	return err
}

// Replace passes a node that has handed over to a new process, and finishes the gate's requests.
func (r *Reloader) Replace(ctx context.Context, n *node.Node) error {
	retire, err := n.CloseForReload()
	if err != nil {
		r.log.Warn("error while closing the node for a reload", "error", err)
	}
	next, err := r.start(ctx, r.accepted, nil)
	failure := err
	if err != nil && ctx.Err() == nil {
		next, err = r.start(ctx, reloadRequest{unchanged: true}, nil)
	}
	r.Close()
	drain := func(timeout time.Duration) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()
		if err := retire(ctx, func() *routing.Table { return r.routes(ctx) }); err != nil {
			r.log.Warn("aborting requests that began before the reload", "error", err)
		}
	}
	if err != nil {
		drain(StopDrain)
		if ctx.Err() != nil {
			return nil
		}
		return errors.Join(errors.New("the reload failed, and so did the previous configuration"), failure, err)
	}
	var parent *reload.Supervisor
	if r.IsFirst() {
		parent = reload.NewSupervisor()
	}
	if ctx.Err() != nil { // the signal came too early to be forwarded
		_ = next.Signal(syscall.SIGTERM)
	}
	if failure != nil {
		r.refuse(r.accepted, failure)
	} else {
		r.log.Info("reloaded; the previous process finishes its requests", "pid", next.Pid)
		r.accepted.respond(Response{Warnings: r.warnings})
	}
	if parent == nil {
		drain(retireTimeout)
		return nil
	}
	var drained atomic.Bool
	go func() {
		drain(retireTimeout)
		drained.Store(true)
		debug.FreeOSMemory()
	}()
	return supervise(parent, r.Current, drained.Load, r.options.Gate.StopTimeout)
}

// routes returns those of the current process, or nil.
func (r *Reloader) routes(ctx context.Context) *routing.Table {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var res Response
	if reload.Call(ctx, r.PID(), Request{}, &res) != nil {
		return nil
	}
	return res.Routes
}

// supervise stands in for the current process until that exits. It then waits for its own gate and
// for other replaced processes, which may still drain.
func supervise(parent *reload.Supervisor, current func() int, drained func() bool, stopTimeout time.Duration) error {
	code, err := parent.Wait(current)
	if err != nil {
		return err
	}
	if code != 0 {
		return console.ExitError(code)
	}
	timeout := max(StopDrain, time.Until(parent.Stopped.Add(stopTimeout)))
	retry.PollFor(context.Background(), timeout, 10*time.Millisecond, func() bool {
		_, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		return errors.Is(err, syscall.ECHILD) && drained()
	})
	return nil
}
