// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
)

const (
	// logDir is in the plan's directory, and has a log for each process.
	logDir = "logs"
	// restartDelay is how long a killed node stays down, which leaves time to watch the failover.
	restartDelay = 5 * time.Second
	stopTimeout  = 30 * time.Second
)

// fleet supervises the processes.
type fleet struct {
	Options
	plan    *provision.Plan
	store   store
	fail    context.CancelCauseFunc
	running sync.WaitGroup
	// printing serializes the writes to Out.
	printing sync.Mutex
	// exits has the causes of the servers' exits that were shown.
	exits sync.Map
	// ready is set once all servers have started.
	ready atomic.Bool
}

// Lock keeps a second "hactl up" out of a fleet's directory, until it is closed or the process ends.
func Lock(dir string) (io.Closer, error) {
	lock, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	// On a file system without such locks, each node still locks its own data.
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, errors.Join(fmt.Errorf("another 'hactl up' is running %s", dir), lock.Close())
	}
	return lock, nil
}

// IsRunning reports whether "hactl up" is running a directory.
func IsRunning(dir string) bool {
	lock, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer func() { _ = lock.Close() }() // only locked
	return errors.Is(syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
}

// Run starts the nodes and an application gate, and stops them when ctx ends or one of them fails.
// The caller holds the Lock.
func Run(ctx context.Context, plan *provision.Plan, o Options) error {
	nodes, err := readNodes(plan)
	if err = cmp.Or(err, os.MkdirAll(plan.Path(logDir), 0o700)); err != nil {
		return err
	}
	if err := checkServicePorts(nodes); err != nil {
		return err
	}
	data := store(plan.Path(provision.LocalDataDir))
	if o.Fresh {
		if err := os.RemoveAll(data.path()); err != nil {
			return err
		}
	}
	archive, err := data.prepare(nodes)
	if err != nil {
		return fmt.Errorf("cannot take over the data of the last run (--fresh deletes it): %w", err)
	}

	live, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	f := &fleet{Options: o, plan: plan, store: data, fail: fail}
	if archive != "" {
		f.printf("These nodes form a new cluster, which takes over the data of the last run.")
	}
	if names := plan.SecretVariables(); len(names) > 0 {
		f.printf("A model server gets these variables only if its model's env sets them: %s", strings.Join(names, ", "))
	}
	logs, err := f.createLogs(nodes)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		f.start(live, n.ID, n.args(voters(nodes), data.path(nodesDir), archive), f.confinement(n, logs)...)
	}
	f.start(live, provision.GateBundleDir, []string{
		"gate", plan.Path(provision.GateBundleDir), "--listen", o.Listen, "--stop-timeout", "2s",
	})
	f.printf("Waiting for the model servers. The logs are in %s, and 'hactl --context %s status' shows the progress.",
		plan.Path(logDir), o.Context)
	if err := f.settle(live, nodes); err != nil {
		fail(err)
	} else {
		f.ready.Store(true)
		f.printf("Ready at http://%s/v1, with the API key in %s. Ctrl-C stops the fleet.",
			o.Listen, cmp.Or(plan.KeyFile, plan.Path(provision.FleetFile)))
	}
	<-live.Done()
	if ctx.Err() == nil {
		err = context.Cause(live)
	}
	f.running.Wait() // it prints nothing more: Ctrl-C may have ended the reader of a pipe
	return err
}

// settle returns when the cluster matches the file, all servers have started, and each model has a
// primary.
func (f *fleet) settle(ctx context.Context, nodes []node) error {
	if err := awaitReady(ctx, nodes, "/readyz"); err != nil {
		return err
	}
	if err := f.store.formed(nodes); err != nil {
		return err
	}
	c, err := f.dial(nodes)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }() // no write is in progress

	if err := f.followModels(ctx, c); err != nil && ctx.Err() == nil {
		f.printf("warning: %v; the next run tries again", err)
	}
	if err := awaitReady(ctx, nodes, "/readyz?instances=true"); err != nil {
		return err
	}
	if err := f.checkPorts(nodes); err != nil {
		return err
	}
	return f.awaitPrimaries(ctx, c)
}

func (f *fleet) printf(format string, args ...any) {
	f.printing.Lock()
	defer f.printing.Unlock()
	_, _ = fmt.Fprintf(f.Out, format+"\n", args...)
}

// createLogs creates the processes' logs, because a server is kept only from files that exist at its
// start. The rest of that directory may be the user's own.
func (f *fleet) createLogs(nodes []node) (paths []string, err error) {
	paths = []string{f.logPath(provision.GateBundleDir)}
	for _, n := range nodes {
		paths = append(paths, f.logPath(n.ID))
	}
	for _, path := range paths {
		err = errors.Join(err, os.WriteFile(path, nil, 0o600))
	}
	return paths, err
}

func (f *fleet) logPath(name string) string { return f.plan.Path(logDir, name+".log") }

// confinement returns the variables that keep a node's server from the fleet's secrets and data, and
// from the operator's contexts.
func (f *fleet) confinement(n node, logs []string) []string {
	if len(n.Child.Command) == 0 {
		return nil
	}
	hidden := slices.Concat(n.Child.Hide, f.plan.PrivatePaths(n.Child.Command), logs)
	if dir, err := os.UserConfigDir(); err == nil {
		hidden = append(hidden, filepath.Join(dir, "hactl"))
	}
	list, _ := json.Marshal(hidden) //nolint:errchkjson // it has only strings
	return []string{"HANODE_CHILD_HIDE=" + string(list)}
}

// start returns when the process has started or failed to.
func (f *fleet) start(ctx context.Context, name string, args []string, env ...string) {
	started := make(chan struct{})
	notify := sync.OnceFunc(func() { close(started) })
	f.running.Go(func() {
		defer notify()
		f.fail(f.supervise(ctx, name, args, env, notify))
	})
	<-started
}

// supervise starts a process again if it was killed or stopped. One that fails would only fail
// again.
func (f *fleet) supervise(ctx context.Context, name string, args, env []string, started func()) error {
	log, err := os.Create(f.logPath(name))
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()

	output := io.MultiWriter(log, exitWatcher(func(reason string) {
		// A server that cannot start exits again and again, and so do the others of its model.
		_, repeated := f.exits.LoadOrStore(exitCause(reason), true)
		if ctx.Err() == nil && (!repeated || f.ready.Load()) {
			f.printf("The model server of %s has exited: %s", name, reason)
		}
	}))
	// As on a real host, a server gets its own secrets from its node.env, and is not the operator.
	unset := append(f.plan.SecretVariables(), "HACTL_CONFIG", "HACTL_ENDPOINTS")
	spec := proc.Spec{Name: name, Path: f.Hanode, Args: args, Env: env, Unset: unset, Output: output}
	for ctx.Err() == nil {
		p, err := proc.Start(spec)
		if err != nil {
			return err
		}
		f.printf("%s runs as process %d", name, p.Pid())
		started()
		select {
		case <-ctx.Done():
			return p.Stop(stopTimeout)
		case <-p.Exited():
		}
		if p.ExitCode() > 0 {
			return fmt.Errorf("%s has failed (see %s): %s", name, log.Name(), lastError(p.Tail()))
		}
		f.printf("%s has ended, and starts again in %v", name, restartDelay)
		_ = retry.Sleep(ctx, restartDelay) // the loop checks ctx
	}
	return nil
}

func awaitReady(ctx context.Context, nodes []node, path string) error {
	client := &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for _, n := range nodes {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.HTTP+path, http.NoBody)
		if err == nil {
			err = retry.Poll(ctx, 200*time.Millisecond, func() bool {
				res, err := client.Do(req)
				return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
