// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"cmp"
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
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/transport"
)

const (
	// joinInterval is the time between two surveys of a node without data.
	joinInterval = 100 * time.Millisecond
	// maxJoinInterval is what that time grows to for a node that is not a founder.
	maxJoinInterval = 2 * time.Second
	// helloTimeout bounds one Hello to one address.
	helloTimeout = time.Second
	// founderWaitRounds is how many rounds a founder waits to be contacted by the new cluster's
	// leader before it asks to join.
	founderWaitRounds = 20
	// joinTimeout bounds one Join request.
	joinTimeout = 10 * time.Second
	// warnEvery is how often the log says at first why the node is in no cluster.
	warnEvery = 5 * time.Second
	// maxWarnEvery is what that interval grows to while the reason stays the same.
	maxWarnEvery = 10 * time.Minute
	// recheckInterval is how often a node with data checks its leader and its members.
	recheckInterval = time.Second
	// maxSurveyAddresses bounds the addresses of one survey: the join list, and those it leads to.
	maxSurveyAddresses = 64
)

// hasState says whether this node has ever had a Raft log.
func (d *Discovery) hasState() bool { return d.hadState || d.raft.LastIndex() > 0 }

// Enter makes this node a member of a cluster. It bootstraps one with the other founders, or asks
// to join an existing one. Once the node has data, it continues with rediscover until ctx ends.
// Only a node without data returns a refusal as an error.
func (d *Discovery) Enter(ctx context.Context) error {
	d.conns.startKeeping()
	defer d.conns.stopKeeping()
	backoff := retry.Backoff{First: 2 * joinInterval, Max: maxJoinInterval, Jitter: true}
	d.enteredAt = time.Now()
	warning := joinWarning{interval: warnEvery}
	for round := 0; ; round++ {
		if d.hasState() {
			return d.rediscover(ctx)
		}
		began := time.Now()
		why, err := d.enterOnce(ctx, round)
		if err != nil && !d.hasState() { // the error is moot if the log has arrived meanwhile
			return err
		}
		d.warnNotInCluster(&warning, why)
		d.setJoinProblem(why)

		// Wait for the next round, or for the log. Only founders keep a short interval.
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

// joinWarning is the last warning that this node is in no cluster.
type joinWarning struct {
	at     time.Time
	reason string
	// interval is the least time until the next one.
	interval time.Duration
}

// warnNotInCluster logs why this node is in no cluster. It may wait for days, so the same reason is
// logged less and less often. A normal start is too quick to log anything.
func (d *Discovery) warnNotInCluster(last *joinWarning, why string) {
	if why != last.reason {
		last.interval = warnEvery
	}
	justStarted := time.Since(d.enteredAt) <= maxJoinInterval
	if why == "" || justStarted || time.Since(last.at) <= last.interval {
		return
	}
	last.at = time.Now()
	last.reason = why
	last.interval = retry.Delay(1, last.interval, maxWarnEvery) // doubles it
	d.log.Warn("not in a cluster yet", "reason", why)
}

// enterOnce runs one survey and acts on it. It returns why this node is not in a cluster yet, or
// empty if it now has a log. An error means that another round would not help.
func (d *Discovery) enterOnce(ctx context.Context, round int) (string, error) {
	result, err := d.runSurvey(ctx)
	if err != nil {
		return "", err
	}
	if result.conflict != nil {
		return "", fmt.Errorf("%w: %s", hastate.ErrAlreadyExists, result.conflict.reason)
	}
	if result.older != nil {
		return result.older.Error(), nil
	}
	if len(result.joinClusters) > 1 {
		return fmt.Sprintf(
			"the join addresses %q belong to different clusters: leave only those of one cluster in --join",
			slices.Sorted(maps.Values(result.joinClusters)),
		), nil
	}

	// Join a cluster if one exists.
	for _, answer := range result.answers {
		if !answer.GetHasState() || answer.GetClusterId() == "" {
			continue
		}
		if d.cfg.BootstrapExpect > 0 && d.admission.isAdmitted() && round < founderWaitRounds {
			// Another founder has bootstrapped with this node among the voters. The leader will
			// send the log, so ask to join only if that takes long.
			return "waiting to be contacted by the leader of the new cluster", nil
		}
		return d.joinExisting(ctx, answer)
	}

	// Otherwise a founder bootstraps one, and any other node waits.
	trouble := result.trouble()
	if d.cfg.BootstrapExpect > 0 {
		if why := d.whyNotBootstrap(); why != "" {
			return why + trouble, nil
		}
		return d.bootstrap(ctx, result.answers, trouble)
	}
	if len(d.cfg.Join) == 0 {
		return "", fmt.Errorf("%w: data directory %s is empty and there is no cluster to join: "+
			"set --join, or --bootstrap-expect to bootstrap a new cluster",
			hastate.ErrPrecondition, d.cfg.Dir.Path())
	}
	return "no cluster member responded at the join addresses" + trouble, nil
}

// joinExisting asks to join the cluster of a node that has responded. It returns what this node
// waits for next, or an error if the cluster refuses it permanently.
func (d *Discovery) joinExisting(ctx context.Context, seen *peerpb.HelloResponse) (string, error) {
	address := cmp.Or(seen.GetLeaderAddress(), seen.GetAddress())
	reply, err := d.askToJoin(ctx, address)
	switch status.Code(err) {
	case codes.OK:
		return d.acceptAdmission(reply)
	case codes.AlreadyExists, codes.FailedPrecondition, codes.InvalidArgument:
		// Such a refusal is final, with two exceptions.
		if isNotLeader(err) {
			return "the cluster has no leader", nil
		}
		if status.Code(err) == codes.FailedPrecondition && d.hasState() {
			// This node was refused for being empty, but has received the log since it asked.
			return "", nil
		}
		return "", fmt.Errorf("%w: join at %s: %s", hastate.ErrPrecondition, address, remoteText(err))
	default:
		return fmt.Sprintf("join at %s: %s", address, status.Convert(err).Message()), nil
	}
}

// acceptAdmission saves the result of a successful Join, and returns what this node waits for next.
func (d *Discovery) acceptAdmission(reply *peerpb.JoinResponse) (string, error) {
	if reply.GetClusterId() == "" {
		return "the cluster is still bootstrapping", nil
	}
	if err := d.cfg.Generation.Join(reply.GetGeneration()); err != nil {
		return "", err
	}

	// Save the cluster and the admission number, unless this node was admitted as a founder. A
	// founder's cluster is saved only with the leader's first request, so that it is still admitted
	// if it has to be restarted with another address before then.
	if !d.identity.Admitted() {
		if err := d.identity.Join(reply.GetClusterId(), reply.GetAdmission()); err != nil {
			return "", err
		}
		d.admission.admit()
	}
	return "waiting to be contacted by the leader", nil
}

func isNotLeader(err error) bool {
	err = hastate.FromStatus(err)
	return errors.Is(err, hastate.ErrNotLeader) || errors.Is(err, hastate.ErrNoLeader)
}

// askToJoin sends a Join request to the cluster's leader at address.
func (d *Discovery) askToJoin(ctx context.Context, address string) (reply *peerpb.JoinResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	// A node of another cluster at that address refuses the request by its metadata.
	ctx = transport.Outgoing(ctx, d.identity.ClusterID(), raft.ServerID(d.cfg.NodeID), "")
	err = d.call(endpoint{address: address, dial: address}, func(conn *grpc.ClientConn) error {
		reply, err = peerpb.NewPeerServiceClient(conn).Join(d.cfg.Generation.Outgoing(ctx), &peerpb.JoinRequest{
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
