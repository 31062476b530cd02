// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// callTimeout limits one RPC, and allows for an election.
	callTimeout = 30 * time.Second
	// settleTimeout is how long the cluster may take to form, or to be ready for the next step.
	settleTimeout = 2 * time.Minute
	// recoveryTimeout is how long a step waits for a failure elsewhere to pass.
	recoveryTimeout = 30 * time.Second
	pollEvery       = 500 * time.Millisecond
	// reportEvery is how often a run that is waiting says why.
	reportEvery = 10 * time.Second
)

// cluster is a connection with the admin's certificate.
type cluster struct{ *client.Client }

// connected reports whether the cluster has responded.
func (r *Run) connected() bool { return r.cluster.Client != nil }

// Tunneled reports whether the cluster has responded only through ssh. known is false if it has not
// responded at all.
func (r *Run) Tunneled() (tunneled, known bool) { return r.tunneled, r.connected() }

// connect dials the cluster, and reads its revision and its status. It retries until the timeout,
// and with a timeout of zero tries once.
func (r *Run) connect(ctx context.Context, timeout time.Duration) error {
	conn, err := r.dial(ctx)
	if err != nil {
		return err
	}
	err = r.retryFor(ctx, timeout, func() (err error) {
		r.recorded, err = conn.revision(ctx)
		if err != nil {
			return err
		}
		r.drained, _, err = conn.drained(ctx)
		if err != nil {
			return err
		}
		r.status, err = conn.status(ctx)
		return err
	})
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	r.cluster = conn
	return nil
}

// dial returns a client for all hosts. It goes through ssh if none accepts a direct connection.
func (r *Run) dial(ctx context.Context) (cluster, error) {
	tlsConfig, err := r.TLS()
	if err != nil {
		return cluster{}, err
	}
	r.useTrustedIdentity(tlsConfig)
	options := client.Options{
		NoDiscovery: true,
		Name:        "hactl apply",
		DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(tlsConfig))},
	}
	for _, h := range r.allHosts() {
		options.Endpoints = append(options.Endpoints, h.Endpoint())
	}
	r.tunneled = r.standIn == nil && !AnyAccepts(ctx, options.Endpoints)
	if r.tunneled {
		ThroughSSH(&options)
	}
	conn, err := client.Dial(options)
	return cluster{conn}, err
}

// call makes an RPC that is safe to repeat. newService is the constructor of a generated client,
// and method is one of that client's methods.
func call[Service, Request, Response any](
	ctx context.Context,
	c cluster,
	newService func(grpc.ClientConnInterface) Service,
	method func(Service, context.Context, Request, ...grpc.CallOption) (Response, error),
	request Request,
) (response Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err = c.Call(ctx, client.Repeatable, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		response, err = method(newService(conn), ctx, request)
		return err
	})
	return response, err
}

func (c cluster) status(ctx context.Context) (*pb.StatusResponse, error) {
	return call(ctx, c, pb.NewClusterServiceClient, pb.ClusterServiceClient.Status, &pb.StatusRequest{AskOthers: true})
}

// get returns a session of auth.FleetGroup, or nil if it does not exist. It needs a quorum.
func (c cluster) get(ctx context.Context, id string) (*pb.Session, error) {
	request := &pb.GetRequest{Group: auth.FleetGroup, Id: id}
	response, err := call(ctx, c, pb.NewSessionServiceClient, pb.SessionServiceClient.Get, request)
	return response.GetSession(), ignoreNotFound(err)
}

// compareAndSwap replaces old, which get has returned, unless it has changed since. If old is nil,
// the session must not exist yet.
func (c cluster) compareAndSwap(ctx context.Context, old, next *pb.Session) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := c.Sessions(auth.FleetGroup).Put(ctx, &pb.PutRequest{
		Session:    next,
		IfRevision: old.GetRevision(),
		IfAbsent:   old == nil,
	})
	return err
}

// revision returns the revision that the last run has recorded.
func (c cluster) revision(ctx context.Context) (revision.Revision, error) {
	record, err := c.get(ctx, revision.Session)
	return revision.Parse(record.GetValue()), err
}

func (c cluster) setRevision(ctx context.Context, next revision.Revision) error {
	old, err := c.get(ctx, revision.Session)
	if err != nil {
		return err
	}
	return c.compareAndSwap(ctx, old, &pb.Session{Id: revision.Session, Value: next.Encode()})
}

func ignoreNotFound(err error) error {
	if errors.Is(err, hastate.ErrNotFound) {
		return nil
	}
	return err
}

// retryFor repeats try until it succeeds, permission is denied, or the timeout passes, and returns
// the last error. While it waits, it regularly shows that error to the operator.
func (r *Run) retryFor(ctx context.Context, timeout time.Duration, try func() error) (err error) {
	lastReport := time.Now()
	retry.PollFor(ctx, timeout, pollEvery, func() bool {
		err = try()
		if err != nil && time.Since(lastReport) > reportEvery {
			lastReport = time.Now()
			r.report("waiting: " + hastate.Reason(err))
		}
		return err == nil || auth.Denied(err)
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// awaitStatus waits until the cluster has a leader and its status passes a check, and keeps that
// status in r.status. It holds r.mu during the check. Without a cluster, it returns nil at once.
func (r *Run) awaitStatus(ctx context.Context, timeout time.Duration, check func(*pb.StatusResponse) error) error {
	if !r.connected() {
		return nil
	}
	return r.retryFor(ctx, timeout, func() error {
		status, err := r.cluster.status(ctx)
		if err != nil {
			return err
		}
		if status.GetLeaderId() == "" {
			return hastate.ErrNoLeader
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.status = status
		return check(status)
	})
}

// findMember returns the member with a node ID, or nil.
func findMember(status *pb.StatusResponse, id string) *pb.Member {
	for _, member := range status.GetMembers() {
		if member.GetNodeId() == id {
			return member
		}
	}
	return nil
}

func isVoter(member *pb.Member) bool { return member.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER }

// checkJoined returns an error unless each node is a reachable member that is not waiting for its
// vote.
func checkJoined(status *pb.StatusResponse, nodes []string) error {
	for _, id := range nodes {
		member := findMember(status, id)
		if !member.GetReachable() || member.GetPromoteWhenCaughtUp() {
			return fmt.Errorf("the node %s has not joined the cluster: "+
				"check the ports between the hosts, and 'journalctl -u \"hanode*\"' there", id)
		}
	}
	return nil
}
