// SPDX-License-Identifier: Apache-2.0

package system

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/hanode/launch"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Hastate is this project. Without Program the command is built from the module.
type Hastate struct {
	// Program is the hanode to measure.
	Program string
	// Baseline is set if Program is another version to compare with.
	Baseline bool
	// LogStore is how the nodes keep the Raft log: bolt or segments.
	LogStore string
	// Unary clients make one call per operation, to the leader, in place of the
	// client library's stream.
	Unary bool
	// Nodes of a cluster; 0: three, as the others have.
	Nodes int
	// PProf lets the nodes be profiled, see Cluster.Profiles.
	PProf bool
	// Model is the command of a model server, one of which is beside each node, so that there is a primary; nil: there is none.
	Model []string
	// Security applies to puts, gets and watches of the client library.
	Security Security
}

// mortalPrefix is that of the sessions that expire.
const mortalPrefix = "mortal-"

// Name is hastate, with what differs from the defaults.
func (h Hastate) Name() string {
	if h.Baseline {
		return "baseline"
	}
	name := "hastate-" + h.LogStore
	if h.Unary {
		name += "-unary"
	}
	return name + string(h.Security)
}

// Missing is empty, except for a baseline without a program.
func (h Hastate) Missing() string {
	if h.Baseline && h.Program == "" {
		return "name its hanode with -baseline"
	}
	return ""
}

// Build builds hanode into a folder and returns its path.
func Build(ctx context.Context, dir string) (string, error) {
	if err := launch.Build(ctx, dir, "./cmd/hanode"); err != nil {
		return "", fmt.Errorf("%w: run it in the folder bench, or name a program with -hanode", err)
	}
	return filepath.Join(dir, "hanode"), nil
}

// Start starts nodes at their default settings.
func (h Hastate) Start(ctx context.Context, dir string) (*Cluster, error) {
	hosts, err := launch.NewHosts(cmp.Or(h.Nodes, nodes), h.Program, dir)
	if err != nil {
		return nil, err
	}
	endpoints := launch.Endpoints(hosts)
	secure, err := h.Security.client(dir)
	if err != nil {
		return nil, err
	}
	c := &Cluster{}
	for _, host := range hosts {
		if err := h.startHost(c, dir, host); err != nil {
			return nil, c.fail(err)
		}
	}
	c.Connect = func(ctx context.Context) (Conn, error) { return h.connect(ctx, endpoints, secure) }
	if secure == nil {
		c.Snapshot = func(ctx context.Context) error { return readSnapshot(ctx, endpoints) }
	}
	if h.Model != nil {
		if err := c.await(ctx, func(ctx context.Context) error { return hasPrimary(ctx, endpoints[0]) }); err != nil {
			return nil, c.fail(err)
		}
	}
	return c.ready(ctx)
}

// startHost starts a node, and its model server if there is to be one.
func (h Hastate) startHost(c *Cluster, dir string, host *launch.Host) error {
	args := []string{"--log-store", h.LogStore}
	if h.PProf {
		args = append(args, "--pprof")
		c.Profiles = append(c.Profiles, host.HTTP)
	} else {
		host.HTTP = ""
	}
	if h.Security != Plaintext {
		files, err := h.Security.issue(dir, host.ID, auth.Node)
		if err != nil {
			return err
		}
		args = append(args, "--tls-ca", files.ca, "--tls-cert", files.cert, "--tls-key", files.key)
	}
	if h.Model != nil {
		file := func(name string) string { return filepath.Join(dir, host.ID+"."+name) }
		err := c.run(host.ModelSpec(append(slices.Clone(h.Model), "--node", host.ID, "--grpc", host.ModelGRPC, "--http", host.ModelHTTP,
			"--control", file("sock"), "--served", file("served"), "--promotions", file("promotions"))...))
		if err != nil {
			return err
		}
		args = append(args, host.InstanceArgs()...)
	}
	return c.run(host.NodeSpec(args...))
}

func hasPrimary(ctx context.Context, endpoint string) error {
	conn, err := Dial(endpoint)
	if err != nil {
		return err
	}
	u := newUnary(conn)
	return errors.Join(u.Primary(ctx), u.Close())
}

func (h Hastate) connect(ctx context.Context, endpoints []string, secure *tls.Config) (Conn, error) {
	if h.Unary {
		leader, err := leaderOf(ctx, endpoints)
		if err != nil {
			return nil, err
		}
		conn, err := Dial(leader)
		if err != nil {
			return nil, err
		}
		return newUnary(conn), nil
	}
	options := client.Options{Endpoints: endpoints, Name: "bench"}
	if secure != nil {
		options.DialOptions = []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(secure))}
	}
	c, err := client.Dial(options)
	if err != nil {
		return nil, err
	}
	return streaming{c, c.Sessions(hastate.DefaultGroup)}, nil
}

// Dial connects to a node, without a call.
func Dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// leaderOf asks the nodes who leads.
func leaderOf(ctx context.Context, endpoints []string) (string, error) {
	var last error
	for _, endpoint := range endpoints {
		conn, err := Dial(endpoint)
		if err != nil {
			return "", err
		}
		s, err := pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{})
		_ = conn.Close() // only read from
		if err == nil && s.GetLeaderAddress() != "" {
			return s.GetLeaderAddress(), nil
		}
		last = err
	}
	return "", errors.Join(errors.New("no node knows a leader"), last)
}

// readSnapshot reads an archive of the leader's state.
func readSnapshot(ctx context.Context, endpoints []string) (err error) {
	leader, err := leaderOf(ctx, endpoints)
	if err != nil {
		return err
	}
	conn, err := Dial(leader)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	archive, err := rpc.SaveSnapshot(ctx, conn, pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	if err != nil {
		return err
	}
	_, err = io.CopyBuffer(struct{ io.Writer }{io.Discard}, archive, make([]byte, 256<<10)) // without io.Discard's own 8 KiB
	return err
}

// sessionID is the id of a key.
func sessionID(key int) string { return fmt.Sprintf("bench-%08d", key) }

// streaming writes through the client library.
type streaming struct {
	client   *client.Client
	sessions *client.Sessions
}

func (s streaming) Put(ctx context.Context, key int, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := s.sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: sessionID(key), Value: value}})
	return err
}

// PutUntil writes a session that expires at a time, unless it is written again.
func (s streaming) PutUntil(ctx context.Context, key int, value []byte, end time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	ttl := max(time.Until(end).Milliseconds(), 1)
	_, err := s.sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: mortalPrefix + sessionID(key), Value: value, TtlMs: uint64(ttl)}}) //nolint:gosec // positive
	return err
}

// Expired reports whether none of those is left.
func (s streaming) Expired(ctx context.Context) (bool, error) {
	for _, err := range s.sessions.List(ctx, client.ListOptions{Prefix: mortalPrefix, PageSize: 1, KeysOnly: true}) {
		return false, err
	}
	return true, nil
}

func (s streaming) Get(ctx context.Context, key int) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := s.sessions.Get(ctx, sessionID(key), pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	if errors.Is(err, hastate.ErrNotFound) {
		return nil
	}
	return err
}

// Watch begins with the current value.
func (s streaming) Watch(ctx context.Context, key int, told func()) error {
	return s.sessions.Watch(ctx, sessionID(key), 0, func(c client.SessionChange) error {
		if c.Event != nil {
			told()
		}
		return nil
	})
}

func (s streaming) Close() error { return s.client.Close() }

// unary makes one call per operation.
type unary struct {
	conn     *grpc.ClientConn
	sessions pb.SessionServiceClient
	groups   pb.GroupServiceClient
}

func newUnary(conn *grpc.ClientConn) unary {
	return unary{conn, pb.NewSessionServiceClient(conn), pb.NewGroupServiceClient(conn)}
}

// Primary implements Finder.
func (u unary) Primary(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	reply, err := u.groups.GetPrimary(ctx, &pb.GetPrimaryRequest{Level: pb.ReadLevel_READ_LEVEL_LINEARIZABLE})
	if p := reply.GetPrimary(); err == nil && (p.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || p.GetAddress() == "") {
		return fmt.Errorf("no primary serves: %v", p)
	}
	return err
}

func (u unary) Put(ctx context.Context, key int, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := u.sessions.Put(ctx, &pb.PutRequest{Session: &pb.Session{Group: hastate.DefaultGroup, Id: sessionID(key), Value: value}})
	return err
}

func (u unary) Get(ctx context.Context, key int) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := u.sessions.Get(ctx, &pb.GetRequest{Group: hastate.DefaultGroup, Id: sessionID(key), Level: pb.ReadLevel_READ_LEVEL_LINEARIZABLE})
	if errors.Is(hastate.FromStatus(err), hastate.ErrNotFound) {
		return nil
	}
	return err
}

func (u unary) Close() error { return u.conn.Close() }
