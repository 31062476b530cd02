// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/process/child"
	"github.com/hastate/hastate/internal/process/priority"
	"github.com/hastate/hastate/internal/process/reload"
	"github.com/hastate/hastate/node"
)

const (
	// checkTimeout and openTimeout bound the new process's validation, and its opening of the data
	// directory.
	checkTimeout, openTimeout = time.Minute, 10 * time.Minute
	// retireTimeout is how long a replaced process serves its remaining requests.
	retireTimeout = time.Hour
	// runningBinary stays valid when the file is replaced.
	runningBinary = "/proc/self/exe"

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
	NodeID    string
	DataDir   string
	Nice      int
	Server    *child.Released
	// Options replace its own. They are set only for the same binary.
	Options *options
}

// reloader takes a node over from the previous process, and passes it to the next.
type reloader struct {
	*reload.Process
	previous handover
	options  options
	log      *slog.Logger
	control  net.Listener
	// environ is the environment without node.env, which the next process reads again. It may be
	// nil.
	environ []string
	// server is nil unless this node starts its model server.
	server *server
	// accepted is the reload in progress, and released its model server.
	accepted reloadRequest
	released *child.Released
}

type reloadRequest struct {
	controlRequest
	// unchanged keeps the running binary and configuration.
	unchanged bool
	respond   func(controlResponse)
}

type reloaderKey struct{}

// newReloader also returns the arguments without reload.Flag.
func newReloader(args []string) (r *reloader, rest []string, err error) {
	if len(args) == 0 || args[0] != reload.Flag {
		return &reloader{Process: reload.First()}, args, nil
	}
	r = &reloader{}
	r.Process, err = reload.Inherit(&r.previous)
	if err == nil {
		priority.Inherit(r.previous.Nice)
	}
	return r, args[1:], err
}

func reloaderOf(ctx context.Context) *reloader {
	if r, ok := ctx.Value(reloaderKey{}).(*reloader); ok {
		return r
	}
	return &reloader{Process: reload.First()}
}

// bind implements node.Config.Bind.
func (r *reloader) bind(name, address string) (net.Listener, error) {
	return r.Listen(name+" "+address, "tcp", address)
}

// check reports whether this process could take over with o.
func (r *reloader) check(ctx context.Context, o options) error {
	if err := checkOptions(ctx, o, io.Discard); err != nil {
		return err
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
		if _, err := r.bind(name, address); err != nil {
			return fmt.Errorf("%w: choose another address, or restart the node if it uses that port itself", err)
		}
	}
	r.Report("")
	return nil
}

// takeOver adopts the previous process's model server, and lets that process retire.
func (r *reloader) takeOver(s *server) (err error) {
	r.server = s
	if s != nil && r.previous.Server != nil {
		var pipes []*os.File
		for _, name := range serverFiles(r.previous.Server) {
			pipes = append(pipes, r.Take(name))
		}
		if err := s.Adopt(r.previous.Server, pipes, s.gateFenced); err != nil {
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

// watch serves the control socket until stop is called. The returned context ends with
// node.ErrReload when a reload has been accepted.
func (r *reloader) watch(ctx context.Context, n *node.Node) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	if r.control == nil {
		r.Close()
		return ctx, func() { cancel(nil) }
	}
	requests := make(chan reloadRequest)
	// stop does not wait for it, because a status request may wait for a stalled disk.
	go reload.Serve(r.control, func(req controlRequest, respond func(controlResponse)) {
		if !req.Reload {
			respond(controlResponse{
				Version: build.Version(),
				Pending: n.Pending(),
				Routes:  n.RoutingTable(),
				Server:  r.server.startup(req),
			})
			return
		}
		select {
		case requests <- reloadRequest{controlRequest: req, respond: respond}:
		case <-ctx.Done():
			respond(controlResponse{Error: alreadyReloading})
		}
	})
	var preparing sync.WaitGroup
	preparing.Go(func() {
		if r.acceptReload(ctx, requests, n.ReloadRequested(), func(req reloadRequest) error {
			return r.prepare(ctx, n, req)
		}) {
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

// acceptReload prepares one reload at a time until one succeeds, which becomes r.accepted, or ctx
// ends. It answers every other request. own signals the node's wish to reload itself.
func (r *reloader) acceptReload(
	ctx context.Context,
	requests <-chan reloadRequest,
	own <-chan struct{},
	prepare func(reloadRequest) error,
) bool {
	for ctx.Err() == nil {
		req := reloadRequest{
			controlRequest: controlRequest{Force: true},
			unchanged:      true,
			respond:        func(controlResponse) {},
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
			req.respond(controlResponse{Error: alreadyReloading})
		}
	}
}

func (r *reloader) refuse(req reloadRequest, err error) {
	const refused = "reload refused; the node keeps its binary and configuration"
	r.log.Error(refused, "error", err)
	req.respond(controlResponse{Error: refused + "\n" + hastate.Reason(err)})
}

// prepare does the part of a reload that can be undone.
func (r *reloader) prepare(ctx context.Context, n *node.Node, req reloadRequest) error {
	checker, err := r.start(ctx, req, true)
	if err != nil {
		return err
	}
	reload.Kill(checker)
	return n.PrepareReload(ctx, req.Force)
}

func (r *reloader) start(ctx context.Context, req reloadRequest, checkOnly bool) (*os.Process, error) {
	h := handover{
		CheckOnly: checkOnly,
		NodeID:    r.options.NodeID,
		DataDir:   r.options.DataDir,
		Nice:      priority.Original(),
		Server:    r.released,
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
		req.Env = r.environ
	}
	return r.Start(ctx, path, req.Env, h)
}

// release keeps a model server running for the next process.
func (r *reloader) release(s *server) (err error) {
	var pipes []*os.File
	r.released, pipes = s.Release()
	for i, pipe := range pipes {
		err = errors.Join(err, r.Keep(serverFiles(r.released)[i], pipe), pipe.Close())
	}
	return err
}

// replace passes a node that has handed over to a new process, and finishes the gate's requests.
func (r *reloader) replace(ctx context.Context, n *node.Node) error {
	retire, err := n.CloseForReload()
	if err != nil {
		r.log.Warn("error while closing the node for a reload", "error", err)
	}
	next, err := r.start(ctx, r.accepted, false)
	failure := err
	if err != nil && ctx.Err() == nil {
		next, err = r.start(ctx, reloadRequest{unchanged: true}, false)
	}
	r.Close()
	drain := func(timeout time.Duration) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		defer cancel()
		if err := retire(ctx, func() *gate.RoutingTable { return r.routes(ctx) }); err != nil {
			r.log.Warn("aborting requests that began before the reload", "error", err)
		}
	}
	if err != nil {
		drain(stopDrain)
		if ctx.Err() != nil {
			return nil
		}
		return errors.Join(errors.New("the reload failed, and so did the previous configuration"), failure, err)
	}
	var parent *supervisor
	if r.IsFirst() {
		parent = newSupervisor()
	}
	if ctx.Err() != nil { // the signal came too early to be forwarded
		_ = next.Signal(syscall.SIGTERM)
	}
	if failure != nil {
		r.refuse(r.accepted, failure)
	} else {
		r.log.Info("reloaded; the previous process finishes its requests", "pid", next.Pid)
		r.accepted.respond(controlResponse{})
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
	return parent.superviseReloaded(r.Current, drained.Load, r.options.Gate.StopTimeout)
}

// routes returns those of the current process, or nil.
func (r *reloader) routes(ctx context.Context) *gate.RoutingTable {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var res controlResponse
	if reload.Call(ctx, r.PID(), controlRequest{}, &res) != nil {
		return nil
	}
	return res.Routes
}
