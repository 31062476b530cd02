// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	group = "default"
	// These are the defaults of nodes with the profile wan.
	healthInterval, electionTime, drainTimeout = 500 * ms, 3 * s, 10 * s
)

// cluster is the access through gates. It stands in for the nodes' Raft and holders.
type cluster struct {
	*run
	keysFile string
	// nodes has one for each server, and then the witness.
	nodes  []*node
	byName map[string]*node
	// entries has the address of each site's gate.
	entries      []string
	spareServers []*spareServer

	// state guards the fields below, and those of the nodes.
	state   sync.Mutex
	primary routing.Primary
	// leaseEndedAt is when the last primary lost its lease.
	leaseEndedAt time.Time
	noQuorum     bool
	// changed is closed at the next change.
	changed chan struct{}
}

type node struct {
	// countsFile is shared by its gates, as by the processes of a real node.
	countsFile string
	*cluster
	name string
	// server is the index of its engine, or -1.
	server   int
	listener net.Listener
	// peers has the address of each node, as seen from here.
	peers map[string]string

	gate *proxy.Gate
	port *sharedPort
	// status is the latest from the health checks of its server.
	status adapter.Status
	// model is the version that the server had then.
	model string
	// record is what it has told the cluster of that status.
	record *pb.Instance
	// kills has when it has lately killed its server.
	kills []time.Time
	// spare is nil unless its server is one.
	spare *spareServer
}

// initSettings are those that "hactl init" writes for a fleet with one model.
func (c *cluster) initSettings() proxy.Settings {
	keys, err := proxy.OpenAPIKeys(c.keysFile)
	must(err)
	return proxy.Settings{
		Group:             group,
		APIKeys:           keys,
		Protect:           true,
		IgnoreGroupHeader: true,
		Resume:            resume.Always,
		StreamText:        true,
		Warm:              true,
		Balance:           proxy.BalanceSpread,
	}
}

func openCluster(r *run, keysFile string) *cluster {
	c := &cluster{
		run:      r,
		keysFile: keysFile,
		byName:   map[string]*node{},
		changed:  make(chan struct{}),
		primary:  routing.Primary{Exists: true},
	}
	for i := range len(r.hosts) + 1 {
		n, host := &node{cluster: c, server: -1, model: "m:v1"}, 100
		if i < len(r.hosts) {
			n.server, host = i, 1+r.hosts[i]
		}
		var err error
		n.listener, err = sockets.Listen(fmt.Sprintf("127.0.0.%d:0", host))
		must(err)
		n.name, c.nodes = memberName(n.server), append(c.nodes, n)
		c.byName[n.name] = n
		counts, err := os.CreateTemp(filepath.Dir(keysFile), "counts")
		must(err)
		must(counts.Close())
		n.countsFile = counts.Name()
	}
	c.addSpares()
	for _, n := range c.nodes {
		n.peers = c.addresses(site{}, n.server)
		n.startGate()
		r.tasks.Go(n.accept)
		if n.server >= 0 {
			r.tasks.Go(n.superviseServer)
		}
	}
	c.entries = []string{c.nodes[(r.sites[0].member+len(c.nodes))%len(c.nodes)].listener.Addr().String()}
	for i := 1; i < len(r.sites); i++ {
		c.entries = append(c.entries, c.startAppGate(i))
	}
	r.tasks.Go(c.elect)
	c.runSpares()
	return c
}

// addresses returns those of all gates, as seen from a site or from the host of a server.
func (c *cluster) addresses(from site, server int) map[string]string {
	all := map[string]string{}
	for _, n := range c.nodes {
		all[n.name] = c.route(n.listener.Addr(), from, server, n.server)
	}
	return all
}

func (c *cluster) update(do func()) {
	c.state.Lock()
	defer c.state.Unlock()
	do()
	close(c.changed)
	c.changed = make(chan struct{})
}

func get[T any](c *cluster, field *T) T {
	c.state.Lock()
	defer c.state.Unlock()
	return *field
}

// Write receives the gates' log lines.
func (c *cluster) Write(p []byte) (int, error) {
	c.note(logLine, "%s", strings.TrimSpace(string(p)))
	return len(p), nil
}

func (c *cluster) logger(name string) *slog.Logger {
	return slog.New(slog.NewTextHandler(c, &slog.HandlerOptions{Level: slog.LevelDebug})).With("gate", name)
}

func (n *node) startGate() {
	c := n.cluster
	cfg := proxy.Config{
		Settings:   c.initSettings(),
		Node:       n.name,
		Logger:     c.logger(n.name),
		Cluster:    n,
		Candidates: n.Standbys,
		Members:    c.members,
		Expects:    c.expects,
		Quorum:     func() bool { return !get(c, &c.noQuorum) },
		Inference:  func(string) bool { return true },
		Kind:       func(string) string { return c.engine.kind.atGates() },
		Model:      func(_, name string) string { return get(c, &c.find(name).model) },
	}
	if n.server >= 0 {
		in := serverside.Instance{
			Group:            group,
			Address:          c.engines[n.server].address.String(),
			Kind:             c.engine.kind.atGates(),
			SurvivesDemotion: true,
			Status:           n.instanceStatus,
			Ready:            func() bool { return n.isReady() && n.inPool() },
			Lease:            n.lease,
			Holds: func(epoch uint64) bool {
				own, ok := n.lease()
				return ok && own == epoch
			},
			AwaitLease: func(context.Context, uint64) bool { return false },
		}
		if c.engine.declared {
			in.Capacity = c.engine.slots
		}
		cfg.Instances = []serverside.Instance{in}
	}
	g, err := proxy.New(cfg)
	must(err)
	port := newSharedPort(n.listener.Addr())
	c.update(func() { n.gate, n.port = g, port })
	counts, err := reload.OpenCounts(n.countsFile)
	must(err)
	c.tasks.Go(func() {
		must(g.Run(reload.WithCounts(c.ctx, counts), port))
		must(counts.Close())
	})
}

// accept passes each connection to the node's newest gate.
func (n *node) accept() {
	defer context.AfterFunc(n.ctx, func() { _ = n.listener.Close() })()
	for {
		conn, err := n.listener.Accept()
		if err != nil {
			return
		}
		get(n.cluster, &n.port).pass(conn)
	}
}

func (c *cluster) find(name string) *node {
	return c.byName[strings.TrimSuffix(name, ".")]
}

// members are the last primary, and the servers that the cluster knows to be ready.
func (c *cluster) members(string) (names []string) {
	holder := get(c, &c.primary).Holder
	for _, n := range c.nodes[:len(c.engines)] {
		ready := get(c, &n.record).GetState() == pb.InstanceState_INSTANCE_STATE_READY
		if n.inPool() && (ready || n.name == holder) {
			names = append(names, n.name)
		}
	}
	return names
}

// expects implements routing.Live.Expects.
func (c *cluster) expects(_, name string) bool {
	n := c.find(name)
	e := c.engines[n.server]
	var restarts bool
	e.change(func() { restarts = time.Since(e.backAt) < noticeTime && !e.unreachable })
	record := get(c, &n.record)
	return restarts || (c.ready(name) && condition.Serves(record.GetState(), condition.Of(record)))
}

func (n *node) inPool() bool { return n.spare == nil || get(n.cluster, &n.spare.joined) }

func (c *cluster) ready(name string) (ready bool) {
	n := c.find(name)
	e := c.engines[n.server]
	e.change(func() { ready = !e.unreachable })
	return ready && n.isReady() && n.inPool()
}

// elect ends the lease of a primary that has lost its host or the quorum, and grants the next one.
func (c *cluster) elect() {
	for retry.Sleep(c.ctx, healthInterval) == nil {
		p := get(c, &c.primary)
		quorum := !get(c, &c.noQuorum)
		if p.Node != "" {
			if !quorum || !c.answers(p.Node) || !c.find(p.Node).inPool() {
				c.find(p.Node).endLease(p.Epoch)
			}
			continue
		}
		standbys := c.nodes[0].Standbys(group)
		if quorum && len(standbys) > 0 && time.Since(get(c, &c.leaseEndedAt)) >= electionTime {
			c.update(func() {
				c.primary = routing.Primary{Node: standbys[0], Holder: standbys[0], Epoch: p.Epoch + 1, Exists: true}
			})
		}
	}
}

// lease returns the group's newest epoch, and whether the node holds its lease.
func (n *node) lease() (epoch uint64, holds bool) {
	p := get(n.cluster, &n.primary)
	return p.Epoch, p.Node == n.name
}

// endLease does nothing unless the node holds the lease of that epoch.
func (n *node) endLease(epoch uint64) {
	if own, holds := n.lease(); !holds || own != epoch {
		return
	}
	n.update(func() {
		n.primary.Node = ""
		n.leaseEndedAt = time.Now()
	})
	get(n.cluster, &n.gate).RoleChanged(group, true)
}

func (n *node) Primary(string) routing.Primary {
	p := get(n.cluster, &n.primary)
	p.Starting = p.Node == "" && n.expectsServer()
	p.Restarting = p.Node == "" && n.expectsRestart()
	p.HasSpare = n.spares.count > 0
	return p
}

// expectsRestart reports whether the cluster knows of a server whose new process is loading. The pause
// of a crash loop does not count.
func (c *cluster) expectsRestart() bool {
	regular := c.engines[:len(c.engines)-c.spares.count]
	return !get(c, &c.noQuorum) && slices.ContainsFunc(regular, func(e *engine) (loads bool) {
		e.change(func() {
			left := time.Until(e.backAt)
			loads = left > 0 && left <= c.engine.restart && !e.unreachable
		})
		return loads
	})
}

func (n *node) Changed() <-chan struct{} { return get(n.cluster, &n.changed) }

func (n *node) Standbys(string) []string {
	primary := n.Primary(group).Node
	return slices.DeleteFunc(n.members(group), func(name string) bool { return name == primary || !n.ready(name) })
}

func (n *node) Peer(name string) (routing.Peer, bool) {
	if name == "" || get(n.cluster, &n.find(name).gate) == nil {
		return routing.Peer{}, false
	}
	return routing.Peer{Address: n.peers[name], Pass: get(n.cluster, &n.find(name).gate).Pass()}, true
}

func (c *cluster) peersAt(addresses map[string]string) map[string]routing.Peer {
	peers := map[string]routing.Peer{}
	for _, n := range c.nodes {
		peers[n.name] = routing.Peer{Address: addresses[n.name], Pass: get(c, &n.gate).Pass()}
	}
	return peers
}

func (c *cluster) startAppGate(index int) (address string) {
	if !slices.ContainsFunc(c.clients, func(cl client) bool { return cl.site == index }) {
		return ""
	}
	name, at := fmt.Sprint("app", index), c.sites[index]
	a, err := proxy.NewAppGate(proxy.AppConfig{ID: name, Logger: c.logger(name)})
	must(err)
	l, err := sockets.Listen("127.0.0.1:0")
	must(err)
	addresses, passLife := c.addresses(at, -1), 24*time.Hour
	if slices.ContainsFunc(at.outages, func(o outage) bool { return o.kind == asleep }) {
		passLife = 20 * s // the sleep stands for one of more than a day
	}
	c.tasks.Go(func() { must(a.Run(c.ctx, l)) })
	c.tasks.Go(func() {
		for c.ctx.Err() == nil {
			changed := get(c, &c.changed)
			table := get(c, &c.nodes[len(c.nodes)-1].gate).AppTable([]string{group}, c.peersAt(addresses))
			_ = retry.Sleep(c.ctx, at.delay)
			if c.down(at, func(outage) time.Duration { return s }) { // it takes a moment to reconnect to a member
				_ = retry.Sleep(c.ctx, 100*ms)
				continue
			}
			must(a.Follow(table.WithPasses(name, time.Now().Truncate(passLife/24).Add(passLife))))
			_ = retry.SleepOrWake(c.ctx, 5*s, changed)
		}
	})
	return l.Addr().String()
}

func (c *cluster) transport(site int) http.RoundTripper {
	return c.newTransport(func(string) string { return c.entries[site] })
}

func (*cluster) hangLimit() time.Duration { return operatorDelay }

func (c *cluster) setQuorum(present bool) { c.update(func() { c.noQuorum = !present }) }

// withdraw lets a server's requests finish, as a rollout does.
func (c *cluster) withdraw(server int) (restore func()) {
	nodeGate := get(c, &c.nodes[server].gate)
	restore = nodeGate.Cordon(c.ctx, group)

	// A primary is switched over first, which drains the requests under its lease.
	retry.PollFor(c.ctx, drainTimeout, 100*ms, func() bool { return nodeGate.Running(group) == 0 })
	return restore
}

// reload replaces a node's gate with the steps of "hanode reload".
func (c *cluster) reload(server int) {
	n := c.nodes[server]
	old := get(c, &n.gate)
	if old.Quiesce(reload.WithServersKept(c.ctx), func(string) time.Duration { return drainTimeout }, false) != nil {
		return
	}
	n.startGate()
	routes := func() *routing.Table { return get(c, &n.gate).Table([]string{group}, c.peersAt(n.peers)) }
	old.Follow(routes())
	if !old.KeepsBalanced(group) {
		old.Withdraw(expired(), group)
	}
	c.tasks.Go(func() { _ = old.Retire(c.ctx, routes) })
}

func expired() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// sharedPort is a gate's view of its node's listener, which outlives it.
type sharedPort struct {
	address net.Addr
	conns   chan net.Conn
	closed  chan struct{}
	once    sync.Once
}

func newSharedPort(address net.Addr) *sharedPort {
	return &sharedPort{address: address, conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (p *sharedPort) pass(conn net.Conn) {
	select {
	case p.conns <- conn:
	case <-p.closed:
		_ = conn.Close()
	}
}

func (p *sharedPort) Accept() (net.Conn, error) {
	select {
	case conn := <-p.conns:
		return conn, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *sharedPort) Addr() net.Addr { return p.address }

func (p *sharedPort) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}
