// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
	"github.com/hastate/hastate/internal/testutil/memdir"
	"github.com/hastate/hastate/internal/testutil/signals"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// patience is how long a condition may take to come true on a busy machine. No
// test passes by it.
const patience = 60 * time.Second

// eventually asks until check returns nil.
func eventually(t *testing.T, what string, check func() error) {
	t.Helper()
	eventuallyWithin(t, patience, what, check)
}

// eventuallyWithin is eventually with another timeout. It polls less often for a longer one.
func eventuallyWithin(t *testing.T, timeout time.Duration, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(timeout)
	tick := time.NewTicker(timeout / 3000)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within %v: %v", what, timeout, err)
		}
		<-tick.C
	}
}

// within is the context of one call.
func within(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// start starts a process that ends with the test at the latest.
func start(t *testing.T, spec proc.Spec) *proc.Process {
	t.Helper()
	p, err := proc.Start(spec)
	if err != nil {
		t.Fatal(err)
	}
	return killAtEnd(t, p)
}

// killAtEnd kills a process when the test ends, before the directories that were made for it go.
func killAtEnd(t *testing.T, p *proc.Process) *proc.Process {
	t.Cleanup(func() {
		if err := p.Kill(); err != nil {
			t.Error(err)
		}
	})
	return p
}

// send is signals.Send for a process that the test has started.
func send(t *testing.T, p *proc.Process, sig syscall.Signal) {
	t.Helper()
	if err := p.Signal(sig); err != nil {
		t.Fatal(err)
	}
	if sig == syscall.SIGSTOP {
		signals.AwaitStop(t, p.Pid())
	}
}

func kill(t *testing.T, ps ...*proc.Process) {
	t.Helper()
	for _, p := range ps { // all at once, as far as that goes
		send(t, p, syscall.SIGKILL)
	}
	for _, p := range ps {
		<-p.Exited()
	}
}

// ended waits until a process has ended and returns its exit code.
func ended(t *testing.T, p *proc.Process) int {
	t.Helper()
	select {
	case <-p.Exited():
	case <-time.After(patience):
		t.Fatalf("%s did not end within %v:\n%s", p.Spec.Name, patience, p.Tail())
	}
	return p.ExitCode()
}

// result is what a program that ran to its end has left.
type result struct {
	args           []string
	code           int
	stdout, stderr string
}

func (r result) String() string {
	return fmt.Sprintf("%s: exit %d\n--- stdout ---\n%s--- stderr ---\n%s",
		strings.Join(r.args, " "), r.code, r.stdout, r.stderr)
}

// runProgram runs a program to its end.
func runProgram(t *testing.T, env []string, path string, args ...string) result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env = append(cmd.Environ(), env...)
	cmd.WaitDelay = patience / 4
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	r := result{
		args:   append([]string{filepath.Base(path)}, args...),
		code:   cmd.ProcessState.ExitCode(),
		stdout: stdout.String(),
		stderr: stderr.String(),
	}
	if ctx.Err() != nil {
		t.Fatalf("it did not end by itself: %v", r)
	}
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatalf("%v: %v", r.args, err)
	}
	return r
}

// addresses are free ones on loopback.
func addresses(t *testing.T, n int) []string {
	t.Helper()
	out, err := proc.Addresses(n)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// host is one node and the model server beside it.
type host struct {
	launched *launch.Host
	id, dir  string
	// grpc and web are the node's, target and address its model server's.
	grpc, web, target, address string
	node, model                *proc.Process
	// nodeArgs are those besides the usual ones.
	nodeArgs []string
	conn     *grpc.ClientConn
	// program is the hanode that the node runs; empty: the one under test.
	program string
}

// cluster is three hosts.
type cluster struct {
	// t is the test that runs now, owner the one that the processes end with.
	t, owner *testing.T
	launched *launch.Cluster
	hosts    []*host
	client   *client.Client
	// profile of the timeouts.
	profile string
}

// options of newCluster.
type options struct {
	// size is the number of nodes; 0: three.
	size int
	// models: with a model server beside each node.
	models bool
	// nodeArgs are more arguments of a node, by its id; may be nil.
	nodeArgs func(id string) []string
	// dirs are the data folders; empty: new ones.
	dirs []string
	// dial are the credentials of calls; none: plaintext.
	dial []grpc.DialOption
	// profile of the timeouts; empty: lan.
	profile string
	// modelArgs are given to every model server.
	modelArgs []string
	// program is the hanode that the nodes start with; empty: the one under test.
	program string
}

// newCluster starts the nodes and waits until they have a leader, and, with
// models, until all of them are ready and one is primary.
func newCluster(t *testing.T, o options) *cluster {
	t.Helper()
	size := cmp.Or(o.size, 3)
	hosts, err := launch.NewHosts(size, hanodePath, memdir.New(t))
	if err != nil {
		t.Fatal(err)
	}
	launched, err := launch.New(hosts, client.Options{Name: "process test", DialOptions: o.dial})
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, owner: t, launched: launched, client: launched.Client, profile: cmp.Or(o.profile, "lan")}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.tails())
		}
		if err := launched.Close(); err != nil {
			t.Error(err)
		}
	})

	for i, l := range hosts {
		h := &host{
			launched: l,
			id:       l.ID,
			dir:      l.DataDir,
			grpc:     l.GRPC,
			web:      l.HTTP,
			target:   l.ModelGRPC,
			address:  l.ModelHTTP,
			conn:     dial(t, l.GRPC, o.dial...),
			program:  o.program,
		}
		if o.nodeArgs != nil {
			h.nodeArgs = o.nodeArgs(h.id)
		}
		if i < len(o.dirs) {
			h.dir = o.dirs[i]
		}
		c.hosts = append(c.hosts, h)
	}
	for _, h := range c.hosts {
		if o.models {
			h.nodeArgs = slices.Concat(h.launched.InstanceArgs(), []string{"--instance-interval", "100ms"}, h.nodeArgs)
			c.startModel(h, o.modelArgs...)
		}
		c.startNode(h)
	}
	c.leader()
	if o.models {
		c.ready(size)
		c.serving(0)
	}
	launched.ExpectExits()
	return c
}

// as is the cluster for a subtest.
func (c *cluster) as(t *testing.T) *cluster {
	sub := *c
	sub.t = t
	return &sub
}

func dial(t *testing.T, address string, opts ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	if len(opts) == 0 {
		opts = append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))
	}
	conn, err := grpc.NewClient("passthrough:///"+address, opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
	})
	return conn
}

func (c *cluster) failOn(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) endpoints() []string { return launch.Endpoints(c.launched.Hosts) }

func (c *cluster) startNode(h *host) {
	c.t.Helper()
	h.launched.DataDir = h.dir
	h.launched.Program = cmp.Or(h.program, hanodePath)
	c.failOn(c.launched.StartNode(h.launched, append([]string{"--profile", c.profile}, h.nodeArgs...)...))
	h.node = killAtEnd(c.owner, h.launched.Node)
}

func (c *cluster) startModel(h *host, args ...string) {
	c.t.Helper()
	command := []string{
		hanodePath, "textserver", "--http", h.address, "--grpc", h.target, "--name", h.id,
		"--hastate", strings.Join(c.endpoints(), ","), "--seed", "7", "--token-delay", "1ms", "--allow-faults",
	}
	c.failOn(c.launched.StartModel(h.launched, append(command, args...)...))
	h.model = killAtEnd(c.owner, h.launched.Model)
}

func (c *cluster) tails() string { return c.launched.Logs(launch.AllLines) }

func (c *cluster) host(id string) *host {
	c.t.Helper()
	for _, h := range c.hosts {
		if h.id == id {
			return h
		}
	}
	c.t.Fatalf("%q is none of ours", id)
	return nil
}

// but are the hosts other than some.
func (c *cluster) but(some ...*host) []*host {
	return slices.DeleteFunc(slices.Clone(c.hosts), func(h *host) bool { return slices.Contains(some, h) })
}

// status asks one node.
func (h *host) status(ctx context.Context) (*pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return pb.NewClusterServiceClient(h.conn).Status(ctx, &pb.StatusRequest{})
}

// leader waits until the hosts but some agree on a leader that is none of those,
// and that says so itself.
func (c *cluster) leader(but ...*host) *host {
	c.t.Helper()
	var except []*launch.Host
	for _, h := range but {
		except = append(except, h.launched)
	}
	leader, err := c.launched.AwaitLeader(within(c.t), except...)
	c.failOn(err)
	return c.host(leader.ID)
}

// ready waits until so many model servers are ready.
func (c *cluster) ready(want int) {
	c.t.Helper()
	c.failOn(c.launched.AwaitReady(within(c.t), want))
}

// serving waits for a primary that serves under an epoch above.
func (c *cluster) serving(above uint64) (*host, uint64) {
	c.t.Helper()
	primary, epoch, err := c.launched.AwaitPrimary(within(c.t), above)
	c.failOn(err)
	return c.host(primary.ID), epoch
}

// readAll is for error texts.
func readAll(r io.Reader) string {
	text, _ := io.ReadAll(io.LimitReader(r, 4096)) // only for the text
	return string(text)
}

// onDisk returns data directories for a measurement, which must include the cost of the disk.
func onDisk(t *testing.T) []string {
	t.Helper()
	return []string{t.TempDir(), t.TempDir(), t.TempDir()}
}
