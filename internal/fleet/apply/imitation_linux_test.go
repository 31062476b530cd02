// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/memdir"
	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// firstYear is when the fake time of each bubble begins.
const firstYear = 2000

// lans has a network for each bubble that can run at once, by year since firstYear.
var lans [64]lan

// freeLANs has the indexes of those that no test uses.
var freeLANs = make(chan int, len(lans))

func TestMain(m *testing.M) {
	for i := range lans {
		lans[i] = lan{}
		for _, address := range []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", ""} {
			memnet.Install()
			lans[i][address] = sockets.Substitute
		}
		freeLANs <- i
	}
	sockets.Substitute = bubbleNetwork{}
	debug.SetGCPercent(400) // on fake time, the tests are bound by CPU
	m.Run()
}

// useOwnLAN gives the bubble a network of its own, so that parallel tests can use the same
// addresses. A goroutine cannot ask which bubble it is in, so the year selects the network. Call it
// once, before anything else runs in the bubble.
func useOwnLAN(t *testing.T) {
	t.Helper()
	index := <-freeLANs
	t.Cleanup(func() { freeLANs <- index })
	_ = retry.Sleep(t.Context(), time.Until(time.Now().UTC().AddDate(index, 0, 0))) // fake time
}

// lan has an in-memory network for each host, so that all can use the same ports. The one for ""
// has all other addresses.
type lan map[string]sockets.Network

// bubbleNetwork is the lan of the calling goroutine's bubble.
type bubbleNetwork struct{}

func (bubbleNetwork) of(address string) sockets.Network {
	hosts := lans[time.Now().UTC().Year()-firstYear]
	host, _, _ := net.SplitHostPort(address)
	return cmp.Or(hosts[host], hosts[""])
}

func (bubbleNetwork) Active() bool { return wait.InBubble() }

func (b bubbleNetwork) Listen(address string) (net.Listener, error) {
	return b.of(address).Listen(address)
}

func (b bubbleNetwork) Dial(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	return b.of(address).Dial(ctx, dialer, address)
}

// site has hosts whose nodes are real, and run on fake time. ssh, the scripts, "hanode install" and
// the model servers are imitated.
type site struct {
	t   *testing.T
	dir string
	// machines is by the names that ssh knows.
	machines map[string]*machine
	// changes are those that run on the hosts, where they outlive an interrupted apply.
	changes sync.WaitGroup
	// mu guards machines, their files and nodes, and the servers.
	mu sync.Mutex
	// progress has the lines of the last run.
	progress []string
}

type machine struct {
	*site
	root string
	// lock is hostLock.
	lock  chan struct{}
	files provision.Files
	// nodes is by subdirectory.
	nodes map[string]*runningNode
	// facts are further lines of inspectScript, and failing those of checkScript.
	facts   string
	failing string
	// weightsSize is what weightsSizeScript finds.
	weightsSize int
	// drained keeps the servers stopped, and resumeErr is the result of a resume.
	drained   bool
	resumeErr error
	// installErr is the result of an install, which then changes nothing.
	installErr error
	// checkFails makes the nodes report that their servers would not start again.
	checkFails atomic.Bool
	// parts are those of the directory's sealed copies, by ID.
	parts map[string]string
	// boots counts the reboots, and commands has what the operator has run before them.
	boots    int
	commands []string
	// bundle is that of an application gate.
	bundle provision.Files
}

type runningNode struct {
	*node.Node
	id     string
	server *imitatedServer
	stop   func()
}

func newSite(t *testing.T) *site {
	t.Helper()
	useOwnLAN(t)
	s := &site{t: t, dir: memdir.New(t), machines: map[string]*machine{}}
	for i := range 4 {
		s.machines[fmt.Sprint("10.0.0.", i+1)] = &machine{
			site: s, root: memdir.New(t), lock: make(chan struct{}, 1), nodes: map[string]*runningNode{},
			failing: "program /opt/missing/vllm\n",
		}
	}
	s.machines["witness"] = s.machines["10.0.0.3"]
	t.Cleanup(func() {
		s.changes.Wait()
		for _, m := range s.machines {
			m.setAside()
		}
		_ = retry.Sleep(context.Background(), time.Minute) // fake time, in which the connections end
	})
	return s
}

func (s *site) options(file string) Options {
	must(s.t, os.WriteFile(filepath.Join(s.dir, provision.FleetFile), []byte(file), 0o600))
	plan, err := provision.NewPlan(provision.Request{Dir: s.dir})
	must(s.t, err)
	options := s.optionsWithoutPlan()
	options.Plan = plan
	options.Write = plan.Write
	return options
}

func (s *site) optionsWithoutPlan() Options {
	s.progress = nil
	return Options{
		TLS: s.adminTLS, Operator: "test", standIn: s.run,
		Rollout:         &pb.RolloutPlan{BakeMs: 1000, StepMs: 90_000},
		DescribeRollout: describe.RolloutProgress,
		Progress: func(line string) {
			s.t.Log(time.Now().Format(time.TimeOnly), line)
			s.progress = append(s.progress, line)
		},
	}
}

func (s *site) adminTLS() (*tls.Config, error) {
	ca, caErr := os.ReadFile(filepath.Join(s.dir, "ca.pem"))
	pair, err := tls.LoadX509KeyPair(filepath.Join(s.dir, "admin.pem"), filepath.Join(s.dir, "admin.key"))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}, cmp.Or(caErr, err)
}

func (s *site) apply(ctx context.Context, file string) error {
	r, err := Inspect(ctx, s.options(file))
	defer r.Close(ctx) //nolint:staticcheck // Inspect always returns a run
	if err == nil {
		_, err = r.Do(ctx)
	}
	return err
}

// inspect is a dry run. Its connection lasts until the test ends.
func (s *site) inspect(file string) *Run {
	s.t.Helper()
	r, err := Inspect(s.t.Context(), s.options(file))
	s.t.Cleanup(func() { r.Close(s.t.Context()) })
	must(s.t, err)
	return r
}

// run is a runFunc.
func (s *site) run(ctx context.Context, address string, program []string, stdin []byte, stdout io.Writer) (err error) {
	m := s.machines[address]
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case m == nil:
		return &commandError{exitSSH, []string{"ssh: connect to host: No route to host"}}
	case program[2] == inspectScript:
		_, err = io.WriteString(stdout, m.describe())
		return err
	case program[2] == checkScript:
		_, err = io.WriteString(stdout, m.failing)
		return err
	case program[2] == tryPackageScript && bytes.HasPrefix(stdin, []byte("v")): // it consists of its version
		_, err = fmt.Fprintf(stdout, "version hanode %s\n", stdin)
		return err
	case program[2] == weightsSizeScript:
		_, err = fmt.Fprintf(stdout, "size %d\n", m.weightsSize)
		return err
	case program[2] == leaderScript:
		return m.reportQuorum(ctx, stdout)
	case program[0] == "sh":
		return m.runTeamScript(program[2], program[4:], stdin, stdout)
	}

	done := make(chan error, 1)
	s.changes.Go(func() {
		m.lock <- struct{}{}
		defer func() { <-m.lock }()
		done <- m.change(strings.TrimPrefix(program[5], changePrologue), program[7:], stdin)
	})
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case err := <-done:
		return err
	}
}

func (m *machine) describe() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	text := factsBegin + fmt.Sprintln("\nversion hanode test\nmachine", m.root, m.boots) + m.facts + "active"
	for dir := range m.nodes {
		text += " " + provision.ServerConfig{Dir: dir}.Unit() + ".service"
	}
	if m.drained {
		text += "\ndrained servers"
	}
	if len(m.lock) > 0 {
		text += "\nbusy yes"
	}
	identity, _ := os.ReadFile(filepath.Join(m.dataDir(""), "node.json"))
	text += "\nnode " + gjson.GetBytes(identity, "node_id").String()
	if bytes.Contains(identity, []byte("cluster_id")) {
		text += "\nmember yes"
	}
	files := provision.Files{}
	for name, content := range m.files {
		files[name] = content
		files[".installed"] += "sum  /etc/hanode/" + name + "\n"
	}
	return text + "\n\n" + string(archive(files))
}

func (m *machine) dataDir(dir string) string { return filepath.Join(m.root, "data", "of-"+dir) }

func (m *machine) change(script string, args []string, stdin []byte) error {
	switch script {
	case installScript:
		if m.installErr != nil {
			return m.installErr
		}
		files, err := readInstalledFiles(string(stdin))
		if err != nil {
			return err
		}
		previous := m.files
		if err := m.install(files); err != nil {
			return errors.Join(err, m.install(previous))
		}
	case drainScript:
		return m.drainOrResume(args[0])
	case replaceScript:
		return m.replaceTrust(stdin)
	case commandScript:
		return m.runCommand(string(stdin))
	case rebootScript:
		return m.reboot()
	case reloadScript:
		return m.install(m.files)
	case restartScript:
		dir := strings.TrimPrefix(args[0], "hanode@")
		m.stop(dir)
		return m.start(dir, nil)
	case removeScript, setAsideScript, resetScript:
		m.setAside()
	default:
		return errors.New("this script is not imitated")
	}
	return nil
}

func (m *machine) setAside() {
	for _, dir := range slices.Backward(slices.Sorted(maps.Keys(m.nodes))) {
		m.stop(dir)
	}
	m.setFiles(nil)
	_ = os.RemoveAll(filepath.Join(m.root, "data"))
}

func (m *machine) setFiles(files provision.Files) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.files = files
	for name, text := range files {
		name = filepath.Join(m.root, "etc", name)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			m.t.Error(err)
		}
	}
}

// install brings the nodes to these files, one at a time.
func (m *machine) install(files provision.Files) error {
	previous := m.files
	m.setFiles(files)
	for dir, running := range m.nodes {
		if files[path.Join(dir, provision.ConfigFile)] == "" {
			m.stop(dir)
			m.leave(running.id)
			_ = os.RemoveAll(m.dataDir(dir))
		}
	}
	if files == nil {
		return nil
	}

	dirs := append(files.Servers(), "")
	if m.nodes[""] == nil || previous.HasServerInHostNode() {
		slices.Reverse(dirs)
	}
	for _, dir := range dirs {
		if m.drained && dir != "" {
			continue
		}
		var kept *imitatedServer
		if running := m.nodes[dir]; running != nil {
			if dir != "" && maps.Equal(previous, previous.WithServerOf(files, dir)) {
				continue
			}
			if !previous.ServerConfig(dir).RestartsForVersion(files.ServerConfig(dir)) {
				kept = running.server
			}
			running.stop()
		}
		if err := m.start(dir, kept); err != nil {
			return err
		}
	}
	return nil
}

func (m *machine) leave(id string) {
	r := &Run{Plan: &provision.Plan{}, TLS: m.adminTLS, Progress: ignore, standIn: m.run}
	r.hosts = []*host{{Address: "10.0.0.3"}}
	ctx := context.Background()
	defer r.Close(ctx)
	if r.connect(ctx, 0) == nil {
		_ = r.removeMember(ctx, id) // a member that stays shows in the status
	}
}

// stop is not for a reload, during which a unit stays active.
func (m *machine) stop(dir string) {
	m.nodes[dir].stop()
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.nodes, dir)
}

// start starts a node, and waits for its server. kept is the server from before a reload, or nil.
func (m *machine) start(dir string, kept *imitatedServer) error {
	noVariables := func(string) (string, bool) { return "", false }
	options, err := config.Load(filepath.Join(m.root, "etc", dir, provision.ConfigFile), noVariables, &pflag.FlagSet{})
	if err != nil {
		return err
	}
	options.Log.Level = "error"
	cfg, err := config.NodeConfig(options.Normalized(), io.Discard)
	if err != nil {
		return err
	}
	cfg.DataDir = m.dataDir(dir)
	cfg.LogStore = node.LogStoreBolt // a new log of segments would first fill two large files
	cfg.Version = "test"
	cfg.HTTPListen = ""
	cfg.Gate = node.GateConfig{}

	server := &imitatedServer{site: m.site, ServerConfig: m.files.ServerConfig(dir)}
	if len(cfg.Instances) > 0 {
		in := &cfg.Instances[0]
		cfg.ProblemDetails = func() []*pb.Problem {
			if !m.checkFails.Load() {
				return nil
			}
			subject := problem.Server(server.Group, cfg.NodeID)
			return []*pb.Problem{problem.New(problem.ServerCheckFails, subject, "its check fails").Proto()}
		}
		in.Attach.Fence = ""
		in.Open = func(adapter.Config) (adapter.Instance, error) { return server, nil }
		in.Kill = func(context.Context, string) error { return nil }
		if server.FollowsGroup() {
			server.model = in.Version
			in.Version = nil
		}
	}
	n, err := node.Open(cfg)
	if err != nil {
		return err
	}
	server.takeOver(kept, n.Wanted(server.Group))

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = n.Run(ctx) })
	m.mu.Lock()
	m.nodes[dir] = &runningNode{Node: n, id: cfg.NodeID, server: server, stop: sync.OnceFunc(func() {
		cancel()
		running.Wait()
		_ = n.Close()
	})}
	m.mu.Unlock()

	if err := server.await(ctx); err != nil {
		return err
	}
	retry.PollFor(ctx, 10*time.Second, 200*time.Millisecond, func() bool { return n.Pending() == "" })
	return nil
}

// imitatedServer behaves like a child process that takes two seconds to load, and exits if its
// command contains "broken".
type imitatedServer struct {
	*site
	provision.ServerConfig
	// model is nil unless the command has placeholders.
	model   *pb.ModelRef
	started time.Time
}

func (s *imitatedServer) line() string {
	return strings.ReplaceAll(strings.Join(s.Command, " "), "{version}", s.model.GetVersion())
}

func (s *imitatedServer) takeOver(kept *imitatedServer, wanted *pb.ModelRef) {
	if kept != nil {
		wanted = kept.model
	}
	if s.model != nil && wanted != nil {
		s.model = wanted
	}
	s.started = time.Now()
	if kept != nil && kept.line() == s.line() {
		s.started = kept.started
	}
}

func (s *imitatedServer) status() adapter.Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case time.Since(s.started) < 2*time.Second:
		return adapter.Status{State: pb.InstanceState_INSTANCE_STATE_LOADING, Started: s.model}
	case strings.Contains(s.line(), "broken"):
		return adapter.Status{State: pb.InstanceState_INSTANCE_STATE_DOWN, Gone: true, Started: s.model}
	}
	return adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY, Model: s.model, Started: s.model}
}

func (s *imitatedServer) await(ctx context.Context) error {
	_ = retry.Poll(
		ctx,
		200*time.Millisecond,
		func() bool { return s.status().State != pb.InstanceState_INSTANCE_STATE_LOADING },
	)
	return s.Probe(ctx)
}

func (s *imitatedServer) use(model *pb.ModelRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.model = model
	s.started = time.Now()
}

func (s *imitatedServer) Load(ctx context.Context, model *pb.ModelRef) error {
	before := s.status().Started
	if before == nil || versionOf(before) == versionOf(model) {
		return s.Probe(ctx)
	}
	s.use(model)
	err := s.await(ctx)
	if err != nil {
		s.use(before)
	}
	return err
}

func (s *imitatedServer) Watch(ctx context.Context, report func(adapter.Status)) error {
	return retry.Poll(ctx, 500*time.Millisecond, func() bool {
		report(s.status())
		return false
	})
}

func (s *imitatedServer) Probe(context.Context) error {
	if s.status().State != pb.InstanceState_INSTANCE_STATE_READY {
		return errors.New("the model server exited")
	}
	return nil
}

func (s *imitatedServer) Promote(ctx context.Context, _ adapter.Promotion) (*pb.ModelRef, error) {
	return s.status().Model, s.Probe(ctx)
}

func (s *imitatedServer) Canary(ctx context.Context) error             { return s.Probe(ctx) }
func (*imitatedServer) Info(context.Context) (adapter.Info, error)     { return adapter.Info{}, nil }
func (*imitatedServer) Demote(context.Context, adapter.Demotion) error { return nil }
func (*imitatedServer) Close() error                                   { return nil }

func (*imitatedServer) Clock(context.Context, time.Duration) (uint64, time.Duration, error) {
	return 0, 0, nil
}
