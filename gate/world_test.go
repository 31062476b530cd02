// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "8"); err != nil { // the parallel tests mostly wait
		panic(err)
	}
	// net/http logs each of the 2,000 surplus responses of one test, which would bury a failure.
	log.SetOutput(io.Discard)
	memnet.Install()
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("net/http.(*conn).closeWriteAndWait")) // it sleeps for half a second after a bad request
}

// patienceOfTests is for what comes at once unless the machine is very busy.
const patienceOfTests = 20 * time.Second

// quietAddress is where gates and canned instances listen. Other tests ask ports of 127.0.0.1 that were theirs a moment ago.
const quietAddress = "127.0.0.2:0"

// world is a cluster as its gates see it: one view for all, and a lease beside each node.
type world struct {
	t testing.TB

	// mu guards all below.
	mu       sync.Mutex
	primary  Primary
	standbys []string
	changed  chan struct{}
	nodes    map[string]*node
	// views are what single nodes take for the primary.
	views map[string]Primary
	// peers are what all take for the gates of single nodes; one without an address: nobody knows it.
	peers map[string]Peer
	// listens changes the listener of a gate; nil: it stays as it is.
	listens func(net.Listener) net.Listener
	// beforeRun is called with each new gate, unless it is nil.
	beforeRun func(*Gate)
}

type node struct {
	w        *world
	id       string
	gate     *Gate
	address  string
	instance *httptest.Server
	stop     func()
	// lookups counts how often its gate has asked for the primary.
	lookups atomic.Int64

	// mu guards all below.
	mu    sync.Mutex
	epoch uint64
	// held is the epoch whose lease is valid, also when it is not for new requests.
	held  uint64
	ready bool
}

func newWorld(t testing.TB) *world {
	t.Helper()
	if wait.InBubble() {
		// Fake time stops when a test ends, and net/http sleeps for half a second after a bad request.
		t.Cleanup(func() { wait.Elapse(time.Second) })
	}
	return &world{t: t, primary: Primary{Exists: true}, changed: make(chan struct{}), nodes: map[string]*node{}, views: map[string]Primary{}}
}

// add starts a node: a gate, and an instance beside it if there is a handler.
func (w *world) add(id string, handler http.Handler, change ...func(*Config)) *node {
	w.t.Helper()
	n := &node{w: w, id: id, ready: true}
	cfg := Config{Node: id, Cluster: view{w, id}}
	if handler != nil {
		n.instance = newUnstartedServer(w.t, handler)
		n.instance.Config.Protocols = new(http.Protocols)
		n.instance.Config.Protocols.SetHTTP1(true)
		n.instance.Config.Protocols.SetUnencryptedHTTP2(true)
		n.instance.Config.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerConnection: 1 << 30} // as with servers of gRPC, a call that is not read leaves room for others
		n.instance.Start()
		w.t.Cleanup(func() { n.instance.CloseClientConnections(); n.instance.Close() })
		cfg.Instances = []Instance{{Group: "default", Address: n.instance.Listener.Addr().String(), Lease: n.lease, Holds: n.holds, Ready: n.isReady}}
	}
	for _, c := range change {
		c(&cfg)
	}
	if withAllFeatures(w.t) {
		addAllFeatures(w.t, &cfg)
	}
	var err error
	if n.gate, err = New(cfg); err != nil {
		w.t.Fatal(err)
	}
	if w.beforeRun != nil {
		w.beforeRun(n.gate)
	}
	l := listen(w.t)
	n.address = l.Addr().String()
	if w.listens != nil {
		l = w.listens(l)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.gate.Run(ctx, l) }()
	n.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			w.t.Errorf("gate of %s: %v", id, err)
		}
		if left := n.left(); left != "" {
			w.t.Errorf("the gate of %s has ended and has %s", id, left)
		}
	})
	w.t.Cleanup(n.stop)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes[id] = n
	return n
}

// serve makes a node the primary, and everybody know it; nil: nobody.
func (w *world) serve(n *node, epoch uint64) {
	for _, other := range w.all() {
		if other != n {
			other.hold(0, true)
		}
	}
	p := Primary{Epoch: epoch, Exists: true}
	if n != nil {
		n.hold(epoch, false)
		p.Node = n.id
	}
	w.mu.Lock()
	w.primary = p
	w.mu.Unlock()
	w.notify()
}

func (w *world) all() []*node {
	w.mu.Lock()
	defer w.mu.Unlock()
	var all []*node
	for _, n := range w.nodes {
		all = append(all, n)
	}
	return all
}

func (w *world) notify() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.changed = make(chan struct{})
}

// see lets one node take another for the primary than all others do.
func (w *world) see(id string, p Primary) {
	w.mu.Lock()
	w.views[id] = p
	w.mu.Unlock()
	w.notify()
}

// awaitRound returns when the watcher of a node whose attempts are all waiting has seen the current primary.
func (w *world) awaitRound(n *node) {
	before := n.lookups.Load()
	wait.Until(w.t, patienceOfTests, func() error {
		if n.lookups.Load() < before+2 {
			return errors.New("the watcher has not run")
		}
		return nil
	})
}

// left is what a gate without requests still has of them; empty: nothing.
func (n *node) left() string {
	g := n.gate
	left := map[string]int64{"requests": g.requests.Load(), "held": g.client.Held(), "kept bytes": g.shared.Kept.Load(), "servers with attempts": int64(len(g.shared.Attempts.Servers()))}
	maps.DeleteFunc(left, func(_ string, n int64) bool { return n == 0 })
	if len(left) == 0 {
		return ""
	}
	return fmt.Sprint(left)
}

// hold changes the lease beside a node, as its holder would.
func (n *node) hold(epoch uint64, over bool) {
	n.mu.Lock()
	n.epoch = epoch
	if epoch != 0 || over {
		n.held = epoch
	}
	n.mu.Unlock()
	n.gate.RoleChanged("default", over)
}

func (n *node) lease() (uint64, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.epoch, n.epoch != 0
}

func (n *node) holds(epoch uint64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.held == epoch
}

func (n *node) isReady() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.ready
}

// view is what one node knows.
type view struct {
	*world
	id string
}

func (v view) Primary(string) Primary {
	v.mu.Lock()
	defer v.mu.Unlock()
	if n := v.nodes[v.id]; n != nil {
		n.lookups.Add(1)
	}
	if p, ok := v.views[v.id]; ok {
		return p
	}
	return v.primary
}

func (v view) Standbys(string) []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.standbys
}

func (v view) Peer(id string) (Peer, bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if p, ok := v.peers[id]; ok {
		return p, p.Address != ""
	}
	n, ok := v.nodes[id]
	if !ok || id == v.id { // nobody tells a node of its own gate
		return Peer{}, false
	}
	return Peer{Address: n.address, Pass: n.gate.Pass(), Certificate: n.gate.Certificate()}, true
}

func (v view) Changed() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.changed
}

// browser is a client without connections that outlive the test.
func browser(t *testing.T) *http.Client {
	t.Helper()
	transport := &http.Transport{DialContext: dialContext}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: patienceOfTests}
}

// ask sends one request and reads the whole answer.
func ask(t *testing.T, n *node, method, path, content string, headers ...string) (*http.Response, string) {
	t.Helper()
	res, text, err := tryAsk(t, n, method, path, content, headers...)
	if err != nil {
		t.Fatal(err)
	}
	return res, text
}

func tryAsk(t *testing.T, n *node, method, path, content string, headers ...string) (*http.Response, string, error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.address+path, strings.NewReader(content))
	if err != nil {
		return nil, "", err
	}
	for i := 0; i+1 < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := browser(t).Do(req)
	if err != nil {
		return nil, "", err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	return res, string(text), err
}

// raw sends bytes as they are and returns the answers until the gate closes, or all that
// came after a final answer and a pause.
func raw(t *testing.T, n *node, text string) string {
	t.Helper()
	conn, err := dial(n.address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(patienceOfTests)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, text); err != nil {
		t.Logf("the gate closed while the request was sent: %v", err)
	}
	got, err := io.ReadAll(conn)
	if err != nil && len(got) == 0 {
		t.Fatalf("no answer: %v", err)
	}
	return string(got)
}

// lines reads an answer line by line.
func lines(t *testing.T, r io.Reader) func() string {
	t.Helper()
	scanner := bufio.NewScanner(r)
	return func() string {
		if !scanner.Scan() {
			return fmt.Sprintf("end: %v", scanner.Err())
		}
		return scanner.Text()
	}
}

func until(t *testing.T, check func() error) {
	t.Helper()
	wait.Until(t, patienceOfTests, check)
}

// step is one of the ways from a client to the primary's instance.
type step struct {
	name string
	// beside is set if the client uses the gate beside the primary.
	beside bool
	// pooled is set if the gates already have connections.
	pooled bool
}

// eachStep runs a test in fake time, once for each step. What the test waits on must be made inside it.
func eachStep(t *testing.T, test func(t *testing.T, step step)) {
	t.Helper()
	for _, step := range []step{
		{name: "beside", beside: true},
		{name: "beside, at once", beside: true, pooled: true},
		{name: "through another gate"},
		{name: "through another gate, at once", pooled: true},
	} {
		t.Run(step.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, step) })
		})
	}
}

// start returns a serving primary, and the node whose gate the client uses.
func (s step) start(t *testing.T, handler http.Handler, change ...func(*Config)) (primary, entry *node) {
	t.Helper()
	w := newWorld(t)
	primary = w.add("n1", handler, change...)
	entry = primary
	if s.pooled {
		connect(t, primary.gate.server.Transports, primary.instance.Listener.Addr().String())
	}
	if !s.beside {
		entry = w.add("n2", nil, change...)
		if s.pooled {
			connect(t, entry.gate.shared.Peers.Transports, primary.id)
		}
	}
	w.serve(primary, 7)
	return primary, entry
}

// twoSteps is eachStep for a handler that shares no channel with its test.
func twoSteps(t *testing.T, handler http.Handler, test func(t *testing.T, primary, entry *node), change ...func(*Config)) {
	t.Helper()
	eachStep(t, func(t *testing.T, step step) {
		t.Helper()
		primary, entry := step.start(t, handler, change...)
		test(t, primary, entry)
	})
}

// connect leaves an idle connection to a host in the pool.
func connect(t *testing.T, through upstream.Transports, host string) {
	t.Helper()
	res, err := through.HTTP1.RoundTrip(&http.Request{Method: http.MethodOptions, URL: &url.URL{Scheme: "http", Host: host, Opaque: "*"}, Header: http.Header{}})
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
}

// retryAtOnce shortens the pause before a request is sent to the same server again.
func retryAtOnce(c *Config) { c.cooldown = 5 * time.Millisecond }
