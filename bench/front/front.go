// SPDX-License-Identifier: Apache-2.0

// Package front starts what stands between clients and a model server, to be compared: the gate of hastate, HAProxy and
// nginx, each in front of the same engine.
package front

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate/bench/routers"
	"github.com/hastate/hastate/bench/system"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

const (
	// startTimeout bounds how long a front may take until it answers.
	startTimeout = time.Minute
	// stopTimeout is for processes that end their workers themselves.
	stopTimeout = 5 * time.Second
)

// The names of what is compared.
const (
	// Direct is the engine with nothing in front of it.
	Direct = "direct"
	// Gate is that of the node beside the engine, TwoGates that of another node, which asks it.
	Gate, TwoGates = "gate", "two-gates"
	HAProxy, Nginx = "haproxy", "nginx"
)

// Names are all, in the order in which they are measured.
func Names() []string {
	return slices.Concat([]string{Direct, Gate, TwoGates, HAProxy, Nginx}, chatFronts, plainFronts)
}

// Missing says what has to be installed for a front to run here; empty: nothing.
func Missing(name string) string {
	if name != HAProxy && name != Nginx {
		return ""
	}
	if _, err := exec.LookPath(name); err != nil {
		return "there is no " + name + ": apt-get install " + name
	}
	return ""
}

// Front is where clients connect to.
type Front struct {
	Name, Address string
	// Profiles are where its processes can be profiled (/debug/pprof/), if they can.
	Profiles []string
	// Metrics are the metrics URLs of a fleet's nodes, and Member is the gate of its first host.
	Metrics []string
	Member  *Front
	// procs are all between the client and the engine.
	procs []*proc.Process
	// client is how clients speak TLS to it; nil: plaintext.
	client *tls.Config
	// key is the API key of a gate that checks them.
	key string
}

// Rig is an engine and what stands in front of it. Its owner calls Stop.
type Rig struct {
	// Hanode is the program of the gates, Dir where processes keep files. PProf lets gates be profiled.
	Hanode, Dir string
	PProf       bool
	// Hactl is that program, and Routers a Python environment. Only the fronts for chat need them.
	Hactl, Routers string
	// Caddy is that program, and Baseline a directory with another hanode and hactl. Both may be empty.
	Caddy, Baseline string

	initFronts map[string]*Front

	engine string
	// cert is the certificate file that all servers use, and client trusts it; empty: plaintext.
	cert   string
	client *tls.Config
	// first is the gate beside the engine, cluster where its node is reached by others.
	first   *Front
	cluster string
	procs   launch.Processes
}

// StartEngine starts the engine: this program itself.
func (r *Rig) StartEngine(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	at, err := proc.Addresses(1)
	if err != nil {
		return err
	}
	r.engine = at[0]
	f := &Front{Name: EngineVerb, Address: r.engine, client: r.client}
	args := []string{EngineVerb, r.engine}
	if r.cert != "" {
		args = append(args, r.cert)
	}
	if err := r.run(f, self, args...); err != nil {
		return err
	}
	return r.await(ctx, f)
}

// Start starts a front and waits until the engine answers through it.
func (r *Rig) Start(ctx context.Context, name string) (*Front, error) {
	f := &Front{Name: name, Address: r.engine, client: r.client}
	var err error
	switch name {
	case Direct:
	case Gate, TwoGates:
		if r.first == nil {
			r.first = &Front{Name: Gate, client: r.client}
			instance := []string{"--instance-kind", "tcp", "--instance-target", r.engine}
			if r.cert != "" {
				instance = []string{"--instance-kind", "http", "--instance-target", "https://" + r.engine + smallPath, "--instance-ca", r.cert, "--instance-server-name", serverName}
			}
			if err = r.node(r.first, "n1", append(instance, "--instance-address", r.engine, "--instance-demote", "/bin/true")...); err != nil {
				return nil, err
			}
		}
		if f = r.first; name == TwoGates {
			f = &Front{Name: name, client: r.client}
			err = r.node(f, "n2", "--replica")
			f.Profiles, f.procs = append(f.Profiles, r.first.Profiles...), append(f.procs, r.first.procs...)
		}
	case Init, Witness, AppGate:
		f, err = r.startInit(ctx, name)
	case BaselineAppGate:
		f, err = r.startBaselineAppGate(ctx)
	case routers.VLLM, routers.LiteLLM:
		err = r.startRouter(f)
	case HAProxyTLS, TwoHAProxies:
		err = r.startHAProxies(f)
	case Fleet, Baseline:
		err = r.startFleet(ctx, f)
	case TwoCaddies, TwoBare:
		err = r.startHops(f)
	case HAProxy:
		err = r.other(f, haproxyConfig, "-db", "-f")
	case Nginx:
		err = r.other(f, nginxConfig, "-e", "stderr", "-c")
	default:
		err = fmt.Errorf("front %q is not known: one of %s", name, strings.Join(Names(), ", "))
	}
	if err != nil {
		return nil, err
	}
	return f, r.await(ctx, f)
}

// Stop ends all processes and waits for them.
func (r *Rig) Stop() error {
	var errs []error
	for _, p := range r.procs.All() {
		if p.Running() {
			errs = append(errs, p.Stop(stopTimeout))
		}
	}
	return errors.Join(errs...)
}

// node starts a hanode with a gate, at its default settings, but with the priority that the others have.
func (r *Rig) node(f *Front, id string, more ...string) error {
	at, err := proc.Addresses(3)
	if err != nil {
		return err
	}
	if r.cluster == "" {
		r.cluster = at[0]
	}
	f.Address = at[1]
	h := launch.Host{ID: id, DataDir: filepath.Join(r.Dir, id), Founders: []string{r.cluster}, GRPC: at[0], Gate: at[1]}
	args := []string{"--nice", "0"}
	if r.cert != "" {
		args = append(args, "--gate-tls-cert", r.cert, "--gate-tls-key", keyOf(r.cert))
	}
	if r.PProf {
		f.Profiles = at[2:]
		h.HTTP = at[2]
		args = append(args, "--pprof")
	}
	return r.run(f, r.Hanode, h.NodeSpec(append(args, more...)...).Args...)
}

// other starts a proxy that others have made, whose last argument is its configuration.
func (r *Rig) other(f *Front, config func(listen, engine, dir, cert string) string, args ...string) error {
	at, err := proc.Addresses(1)
	if err != nil {
		return err
	}
	path, err := exec.LookPath(f.Name)
	if err != nil {
		return err
	}
	f.Address = at[0]
	file := filepath.Join(r.Dir, f.Name+".conf")
	if err := os.WriteFile(file, []byte(config(f.Address, r.engine, r.Dir, r.cert)), 0o600); err != nil {
		return err
	}
	return r.run(f, path, append(args, file)...)
}

func (r *Rig) run(f *Front, path string, args ...string) error {
	p, err := r.procs.Start(proc.Spec{Name: f.Name, Path: path, Args: args})
	if err != nil {
		return err
	}
	f.procs = append(f.procs, p)
	return nil
}

// await asks until the engine answers, startTimeout has passed, or a process has ended.
func (r *Rig) await(ctx context.Context, f *Front) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	request := f.Chat()
	if PlainOnly(f.Name) {
		request = f.Predict(0)
	}
	err := r.procs.Await(ctx, "an answer through "+f.Name, func() error {
		conn, err := f.Dial(ctx)
		if err != nil {
			return err
		}
		return errors.Join(conn.Ask(request), conn.Close())
	})
	if err != nil {
		return fmt.Errorf("%w%s", err, r.procs.Logs(launch.AllLines))
	}
	return nil
}

// CPU is the processor time that all between the client and the engine have used.
func (f *Front) CPU() (all time.Duration, err error) {
	err = f.each(func(pid int) error {
		used, err := system.CPUOf(pid)
		all += used
		return err
	})
	return all, err
}

// ResidentMiB is the memory of all between the client and the engine.
func (f *Front) ResidentMiB() (all float64, err error) {
	err = f.each(func(pid int) error {
		n, err := system.ResidentMiB(pid)
		all += n
		return err
	})
	return all, err
}

// isChildOf finds the process that serves for "hanode gate", which has a group of its own.
func isChildOf(pid, parent int) bool {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // it may have just ended
	return strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", parent))
}

// each calls fn with the processes of a front and their workers: each was started as the first of a group.
func (f *Front) each(fn func(pid int) error) error {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return err
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		group, err := syscall.Getpgid(pid)
		if err != nil {
			continue // it has just ended
		}
		for _, p := range f.procs {
			if group != p.Pid() && !isChildOf(pid, p.Pid()) {
				continue
			}
			if err := fn(pid); err != nil {
				return fmt.Errorf("%s: %w", p.Spec.Name, err)
			}
		}
	}
	return nil
}
