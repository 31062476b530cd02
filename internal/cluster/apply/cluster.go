// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/cluster/revision"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// callTimeout allows for an election.
	callTimeout = 30 * time.Second
	// settleTimeout is how long the cluster may take to form, or to be ready for the next step.
	settleTimeout = 2 * time.Minute
	pollEvery     = 500 * time.Millisecond
)

// cluster is the admin's connection.
type cluster struct{ *client.Client }

// dial goes through ssh if no endpoint accepts a direct connection.
func (r *Run) dial(ctx context.Context) (cluster, error) {
	secure, err := r.TLS()
	if err != nil {
		return cluster{}, err
	}
	o := client.Options{
		Name:        "hactl apply",
		DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(secure))},
	}
	for _, h := range slices.Concat(r.hosts, r.leaving) {
		o.Endpoints = append(o.Endpoints, h.Endpoint())
	}
	if !anyAccepts(ctx, o.Endpoints) {
		throughSSH(&o)
	}
	c, err := client.Dial(o)
	return cluster{c}, err
}

// throughSSH gives each connection time for a login, which takes seconds through a jump host. Calls
// still try other endpoints meanwhile.
func throughSSH(o *client.Options) {
	o.DialOptions = append(o.DialOptions, grpc.WithContextDialer(tunnel), grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: pollEvery, Multiplier: 2, Jitter: 0.2, MaxDelay: 3 * time.Second},
		MinConnectTimeout: callTimeout,
	}))
	for i, endpoint := range o.Endpoints {
		o.Endpoints[i] = "passthrough:///" + endpoint // the name may resolve only there
	}
}

func anyAccepts(ctx context.Context, endpoints []string) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	accepted := make(chan bool, len(endpoints))
	for _, endpoint := range endpoints {
		go func() {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", endpoint)
			accepted <- err == nil && conn.Close() == nil
		}()
	}
	return slices.ContainsFunc(endpoints, func(string) bool { return <-accepted })
}

// call makes an RPC that is safe to repeat.
func call[Service, Req, Res any](ctx context.Context, c cluster, service func(grpc.ClientConnInterface) Service,
	method func(Service, context.Context, Req, ...grpc.CallOption) (Res, error), req Req,
) (res Res, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = c.Call(ctx, client.Repeatable, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = method(service(conn), ctx, req)
		return err
	})
	return res, err
}

func (c cluster) status(ctx context.Context) (*pb.StatusResponse, error) {
	return call(ctx, c, pb.NewClusterServiceClient, pb.ClusterServiceClient.Status, &pb.StatusRequest{AskOthers: true})
}

// get needs a quorum. It returns nil for a record that does not exist.
func (c cluster) get(ctx context.Context, id string) (*pb.Session, error) {
	res, err := call(ctx, c, pb.NewSessionServiceClient, pb.SessionServiceClient.Get, &pb.GetRequest{
		Group: auth.FleetGroup,
		Id:    id,
	})
	if errors.Is(err, hastate.ErrNotFound) {
		err = nil
	}
	return res.GetSession(), err
}

// swap replaces a record that get has returned, unless it has changed since.
func (c cluster) swap(ctx context.Context, old, next *pb.Session) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := c.Sessions(auth.FleetGroup).Put(ctx, &pb.PutRequest{
		Session:    next,
		IfRevision: old.GetRevision(),
		IfAbsent:   old == nil,
	})
	return err
}

func (c cluster) revision(ctx context.Context) (revision.Revision, error) {
	record, err := c.get(ctx, revision.Session)
	return revision.Parse(record.GetValue()), err
}

func (c cluster) setRevision(ctx context.Context, r revision.Revision) error {
	old, err := c.get(ctx, revision.Session)
	if err != nil {
		return err
	}
	return c.swap(ctx, old, &pb.Session{Id: revision.Session, Value: r.Encode()})
}

// settle repeats try until it succeeds, and reports what it waits for.
func (r *Run) settle(ctx context.Context, limit time.Duration, try func() error) (err error) {
	reported := time.Now()
	retry.PollFor(ctx, limit, pollEvery, func() bool {
		if err = try(); err != nil && time.Since(reported) > 10*time.Second {
			reported = time.Now()
			r.report("waiting: " + hastate.Reason(err))
		}
		return err == nil || auth.Denied(err)
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// await waits until the cluster has a leader, and its status passes a check.
func (r *Run) await(ctx context.Context, limit time.Duration, check func(*pb.StatusResponse) error) error {
	if r.cluster.Client == nil {
		return nil
	}
	return r.settle(ctx, limit, func() error {
		st, err := r.cluster.status(ctx)
		if err != nil {
			return err
		}
		if st.GetLeaderId() == "" {
			return hastate.ErrNoLeader
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.status = st
		return check(st)
	})
}

func member(st *pb.StatusResponse, id string) *pb.Member {
	for _, m := range st.GetMembers() {
		if m.GetNodeId() == id {
			return m
		}
	}
	return nil
}

// joined returns an error unless the nodes are members that respond.
func joined(st *pb.StatusResponse, nodes []string) error {
	for _, id := range nodes {
		if m := member(st, id); !m.GetReachable() || m.GetPromoteWhenCaughtUp() {
			return fmt.Errorf("the node %s has not joined the cluster: "+
				"check the ports between the hosts, and 'journalctl -u \"hanode*\"' there",
				id)
		}
	}
	return nil
}

// canSpare returns an error if a failure elsewhere has left a host's vote, or one of these model
// servers, indispensable. What has no redundancy by design can always be spared. An install
// restarts the servers one at a time, and a host that leaves stops them together.
func canSpare(st *pb.StatusResponse, hostID string, servers []string, together bool) error {
	voters := 0
	down := []string{}
	for _, m := range st.GetMembers() {
		if m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER {
			continue
		}
		voters++
		if !m.GetReachable() && m.GetNodeId() != hostID {
			down = append(down, m.GetNodeId())
		}
	}
	m := member(st, hostID)
	if len(down) > 0 &&
		m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER &&
		m.GetReachable() &&
		voters-len(down)-1 <= voters/2 {
		return fmt.Errorf("the quorum needs this host while %s is down", down[0])
	}
	for _, g := range st.GetGroups() {
		var ready, broken []string
		for _, in := range st.GetInstances() {
			switch {
			case in.GetGroup() != g.GetName(), instance.Suspended(in) != "":
			case member(st, in.GetNodeId()).GetReachable() && in.GetState() == pb.InstanceState_INSTANCE_STATE_READY:
				ready = append(ready, in.GetNodeId())
			default:
				broken = append(broken, in.GetNodeId())
			}
		}
		stays := slices.ContainsFunc(ready, func(id string) bool { return !slices.Contains(servers, id) })
		if !stays && len(broken) > 0 && (len(ready) == 1 || together && len(ready) > 1) {
			return fmt.Errorf("%s is the last ready server of %s while %s is not ready",
				ready[len(ready)-1], g.GetName(), broken[0])
		}
	}
	return nil
}
