// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

const (
	// joinInterval is the time between two rounds of asking the join list. For a node that is not a
	// founder, it grows to maxJoinInterval.
	joinInterval, maxJoinInterval = 100 * time.Millisecond, 2 * time.Second
	// helloTimeout bounds one question to one address.
	helloTimeout = time.Second
	// founderWaitRounds is how many rounds a node that begins a cluster with others
	// waits to be called before it asks to join.
	founderWaitRounds = 20
	// joinTimeout bounds one request to be taken in.
	joinTimeout = 10 * time.Second
	// warnEvery is how often the log says at first why the node is in no cluster.
	warnEvery, maxWarnEvery = 5 * time.Second, 10 * time.Minute
	// recheckInterval is the time between two looks whether there is a leader.
	recheckInterval = time.Second
	// maxSurveyAddresses bounds the join list, with what its members know.
	maxSurveyAddresses = 64
)

// hasState says whether this node has ever had a Raft log.
func (d *Discovery) hasState() bool { return d.hadState || d.raft.LastIndex() > 0 }

// Enter makes this node a member of a cluster: it begins a new one with the
// others of its kind, or asks an existing one to take it in. Only a node without
// data returns a refusal as an error; one with data goes on with rediscover.
func (d *Discovery) Enter(ctx context.Context) error {
	d.conns.reset(true)
	defer d.conns.reset(false)
	backoff := retry.Backoff{First: 2 * joinInterval, Max: maxJoinInterval, Jitter: true}
	d.enteredAt = time.Now()
	var complained time.Time
	said, silence := "", warnEvery
	for round := 0; ; round++ {
		if d.hasState() {
			return d.rediscover(ctx)
		}
		began := time.Now()
		why, err := d.enterOnce(ctx, round)
		if err != nil && !d.hasState() { // the log may have arrived meanwhile
			return err
		}
		if why != said {
			silence = warnEvery
		}
		if why != "" && time.Since(complained) > silence && time.Since(d.enteredAt) > maxJoinInterval {
			// It may wait for days.
			complained = time.Now()
			said = why
			silence = retry.Delay(1, silence, maxWarnEvery)
			d.log.Warn("not in a cluster yet", "reason", why)
		}
		d.setJoinProblem(why)
		pause := joinInterval - time.Since(began)
		if d.cfg.BootstrapExpect == 0 {
			pause = backoff.Next()
		}
		retry.PollFor(ctx, pause, joinInterval, d.hasState)
		if ctx.Err() != nil {
			return nil
		}
	}
}

// enterOnce is one round: it returns why this node is not in yet.
func (d *Discovery) enterOnce(ctx context.Context, round int) (string, error) {
	result, err := d.runSurvey(ctx)
	if err != nil {
		return "", err
	}
	if result.conflict != nil {
		return "", fmt.Errorf("%w: %s", hastate.ErrAlreadyExists, result.conflict.reason)
	}
	if len(result.joinClusters) > 1 {
		return fmt.Sprintf(
			"the join addresses %q belong to different clusters: leave only those of one cluster in --join",
			slices.Sorted(maps.Values(result.joinClusters)),
		), nil
	}
	answers := result.answers
	trouble := result.trouble()
	for _, answer := range answers {
		if !answer.GetHasState() || answer.GetClusterId() == "" {
			continue
		}
		if d.cfg.BootstrapExpect > 0 && d.admission.isAdmitted() && round < founderWaitRounds {
			// One of those that begin together has done so, with this node among the
			// voters: the leader will call.
			return "waiting to be contacted by the leader of the new cluster", nil
		}
		return d.joinExisting(ctx, answer)
	}
	if d.cfg.BootstrapExpect > 0 {
		if why := d.whyNotBootstrap(); why != "" {
			return why + trouble, nil
		}
		return d.bootstrap(ctx, answers, trouble)
	}
	if len(d.cfg.Join) == 0 {
		return "", fmt.Errorf("%w: data directory %s is empty and there is no cluster to join: "+
			"set --join, or --bootstrap-expect to bootstrap a new cluster",
			hastate.ErrPrecondition, d.cfg.Dir.Path())
	}
	return "no cluster member responded at the join addresses" + trouble, nil
}

// joinExisting asks a cluster that a node of it was found of to take this one in.
func (d *Discovery) joinExisting(ctx context.Context, seen *pb.HelloResponse) (string, error) {
	address := seen.GetLeaderAddress()
	if address == "" {
		address = seen.GetAddress()
	}
	reply, err := d.askToJoin(ctx, address)
	switch status.Code(err) {
	case codes.OK:
		if reply.GetClusterId() == "" {
			return "the cluster is still bootstrapping", nil
		}
		if err := d.cfg.Generation.Join(reply.GetGeneration()); err != nil {
			return "", err
		}
		if d.identity.Admitted() {
			// It is one of those that began the cluster, and stays admitted until the leader has
			// called, which pins it: it may have to be started again first, with another address.
			return "waiting to be contacted by the leader", nil
		}
		if err := d.identity.Join(reply.GetClusterId(), reply.GetAdmission()); err != nil {
			return "", err
		}
		d.admission.admit()
		return "waiting to be contacted by the leader", nil
	case codes.AlreadyExists, codes.FailedPrecondition, codes.InvalidArgument:
		if isNotLeader(err) {
			return "the cluster has no leader", nil
		}
		if status.Code(err) == codes.FailedPrecondition && d.hasState() {
			// It was refused for being empty, and has got the log since it asked.
			return "", nil
		}
		return "", fmt.Errorf("%w: join at %s: %s", hastate.ErrPrecondition, address, remoteText(err))
	default:
		return fmt.Sprintf("join at %s: %s", address, status.Convert(err).Message()), nil
	}
}

func isNotLeader(err error) bool {
	err = hastate.FromStatus(err)
	return errors.Is(err, hastate.ErrNotLeader) || errors.Is(err, hastate.ErrNoLeader)
}

// warnNoLeader says that no leader is known, and why, as far as that is.
func (d *Discovery) warnNoLeader(why string) {
	var more []any
	if silent := d.silentVoters(); len(silent) > 0 {
		more = append(more, "silent", silent)
	}
	if why != "" {
		more = append(more, "reason", why)
	}
	d.log.Warn("no leader is known", more...)
}

// silentVoters are the voters that have not answered this node lately.
func (d *Discovery) silentVoters() []string {
	var silent []string
	configuration, _ := d.machine.Configuration()
	for _, server := range configuration.Servers {
		at, ok := d.transport.LastAnswered(server.ID)
		if server.Suffrage == raft.Voter &&
			string(server.ID) != d.cfg.NodeID &&
			(!ok || d.cfg.Clock.Now().Sub(at) > 2*recheckInterval) {
			silent = append(silent, string(server.ID))
		}
	}
	return silent
}

// askToJoin asks the leader of a cluster, which is at address.
func (d *Discovery) askToJoin(ctx context.Context, address string) (reply *pb.JoinResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	// A node of another cluster at that address refuses the request by its metadata.
	ctx = transport.Outgoing(ctx, d.identity.ClusterID(), raft.ServerID(d.cfg.NodeID), "")
	err = d.call(endpoint{address, address}, func(conn *grpc.ClientConn) error {
		reply, err = pb.NewPeerServiceClient(conn).Join(d.cfg.Generation.Outgoing(ctx), &pb.JoinRequest{
			NodeId:       d.cfg.NodeID,
			Address:      d.cfg.Advertise,
			Replica:      d.cfg.Replica,
			Empty:        !d.hasState() && !d.admission.isAdmitted(),
			Version:      d.cfg.Version,
			Admission:    d.identity.Admission(d.cfg.NodeID),
			FeatureLevel: feature.Highest,
		})
		return err
	})
	return reply, err
}

// membership gives each admission its number.
type membership struct {
	*member.Membership
	discovery *Discovery
}

// Join implements api.Membership.
func (m membership) Join(ctx context.Context, req *pb.JoinRequest) (*pb.JoinResponse, error) {
	if !req.GetEmpty() {
		err := m.discovery.checkReplaced(&pb.HelloRequest{
			NodeId:    req.GetNodeId(),
			ClusterId: m.discovery.identity.ClusterID(),
			Admission: req.GetAdmission(),
		})
		if err != nil {
			return nil, err
		}
	}
	reply, err := m.Membership.Join(ctx, req)
	if err == nil {
		// What took it in is applied here, and came after all that was done about its id before.
		reply.Admission, _ = m.discovery.machine.Applied()
		reply.Generation = m.discovery.cfg.Generation.Current()
	}
	return reply, err
}

// Membership wraps the leader's side of a join.
func (d *Discovery) Membership(m *member.Membership) api.Membership { return membership{m, d} }
