// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// versionChange brings one model to the version in the file.
//
// The cluster's rollout decides which server changes when, and whether the version is bad. If only
// the version changes in a command with placeholders, the nodes restart their servers themselves.
// Any other server is pinned: its files name one version, and when the rollout wants another one
// there, this run installs the files for that.
type versionChange struct {
	*Run
	group string
	// target is NAME:VERSION. It is "" if the file no longer has a version.
	target string
	// servers are those that stay in the file.
	servers []*changingServer
	// touched are the hosts on which it has pinned a server.
	touched []*host
}

// changingServer is a server during a versionChange.
type changingServer struct {
	server
	// before is the version that it had when the change began.
	before string
	// files has, by version, host files in which the server is pinned to that version.
	files map[string]provision.Files
	// has is the version of its last install, or before. It is "" if an install has failed.
	has string
	// pinned is set unless its node changes the version by itself.
	pinned bool
	// orderedAt is when this run first saw the order that the server is draining for.
	orderedAt time.Time
}

// followsAlone reports whether the server's node can make the whole change by itself.
func (s server) followsAlone() bool {
	return s.FollowsGroup() && s.StartsLike(s.wanted())
}

// do changes the version, and leaves no server pinned that a later step will not install.
func (c *versionChange) do(ctx context.Context) error {
	if err := c.changeServers(ctx); err != nil {
		return err
	}
	for _, h := range c.hosts {
		getsInstall := slices.ContainsFunc(c.Steps, func(step Step) bool { return step.host == h && !step.Done })
		if getsInstall || !slices.Contains(c.touched, h) {
			continue
		}
		if err := c.awaitSafeToInstall(ctx, h, nil); err != nil {
			return err
		}
		if err := c.install(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

func (c *versionChange) changeServers(ctx context.Context) error {
	if err := c.finishEarlierRollout(ctx); err != nil {
		return err
	}
	if c.target == "" {
		return c.cluster.require(ctx, c.group, nil)
	}
	if err := c.survey(ctx); err != nil {
		return err
	}
	target, err := c.register(ctx, c.target)
	if err != nil {
		return err
	}

	// An earlier rollout may have done it all.
	required := versionOf(findGroup(c.status, c.group).GetDesiredModel())
	if required == c.target &&
		!slices.ContainsFunc(c.servers, func(s *changingServer) bool { return s.has != c.target }) {
		return nil
	}

	previous := c.rolloutOrigin()
	if previous == "" {
		return c.replaceInTurn(ctx, target)
	}
	for _, s := range c.servers {
		if s.followsAlone() {
			continue
		}
		if err := c.pin(ctx, s, s.before); err != nil {
			return err
		}
	}
	if err := c.start(ctx, previous, target); err != nil {
		return err
	}
	return c.follow(ctx)
}

// survey reads the hosts and the status as earlier steps have left them, and sets c.servers.
func (c *versionChange) survey(ctx context.Context) error {
	for _, h := range c.hosts {
		hasModel := slices.ContainsFunc(
			h.wanted.ServerConfigs(),
			func(s provision.ServerConfig) bool { return s.Group == c.group },
		)
		if !hasModel {
			continue
		}
		if !h.unreachable() {
			h.inspect(ctx)
		}
		// One that is off gets no requests for its old version when it returns: see noteOldFiles.
		if h.unreachable() && !c.isOff(h) && !c.Force {
			return c.Unreachable()
		}
	}
	c.settle(ctx)

	c.servers = nil
	for _, s := range c.installedServers(c.group) {
		if !s.stays() {
			continue
		}
		wanted, err := c.Plan.HostFiles(s.host.Host)
		if err != nil {
			return err
		}
		before := c.currentVersion(s, c.target)
		files := map[string]provision.Files{c.target: wanted.Pinned(s.Dir, c.target)}
		files[before] = s.host.managedFiles().Pinned(s.Dir, before)
		changing := &changingServer{server: s, before: before, has: before, files: files, pinned: !s.FollowsGroup()}
		if s.host.busy() {
			changing.has = "" // an interrupted install may yet be undone
		}
		c.servers = append(c.servers, changing)
	}
	return context.Cause(ctx)
}

// settle gives a failover, or a server that is about to be ready, time to finish.
func (c *versionChange) settle(ctx context.Context) {
	_ = c.awaitStatus(ctx, recoveryTimeout, func(status *pb.StatusResponse) error {
		if _, broken := serversOfGroup(status, c.group); len(broken) > 0 {
			return fmt.Errorf("%s is not ready", broken[0])
		}
		return checkServing(status, c.group, "")
	})
}

// rolloutOrigin returns the version that a rollout would start from. It returns "" if there can be
// no rollout, which needs a primary with another version, a standby, and files for every server.
func (c *versionChange) rolloutOrigin() string {
	_, broken := serversOfGroup(c.status, c.group)
	primary := servingPrimary(c.status, c.group).GetNodeId()
	origin := ""
	standbys := 0
	for _, s := range c.servers {
		// A rollout starts a spare at once, before this run could install its files.
		isPinnedSpare := spare.Is(findServer(c.status, c.group, s.NodeID)) && !s.followsAlone()
		if s.NodeID == primary {
			origin = s.before
		} else if !slices.Contains(broken, s.NodeID) && !isPinnedSpare {
			standbys++
		}
	}
	allStay := len(c.servers) == len(c.installedServers(c.group))
	if standbys == 0 || origin == c.target || !allStay {
		return ""
	}
	return origin
}

// replaceInTurn changes the servers without a rollout, the least needed first. Meanwhile the group
// accepts any version. If one server fails, those before it go back.
func (c *versionChange) replaceInTurn(ctx context.Context, target *pb.ModelRef) error {
	required := findGroup(c.status, c.group).GetDesiredModel()
	slices.SortStableFunc(
		c.servers,
		func(a, b *changingServer) int { return c.stopRank(a.server) - c.stopRank(b.server) },
	)

	// Without the requirement, a node that restarts would take the version in its files.
	for _, s := range c.servers {
		if s.FollowsGroup() && s.Version != s.before && s.Version != c.target {
			if err := c.pin(ctx, s, s.before); err != nil && c.stopRank(s.server) > 0 {
				return err
			}
		}
	}
	if err := c.cluster.require(ctx, c.group, nil); err != nil {
		return err
	}

	for i, s := range c.servers {
		if s.has == c.target && s.Version == c.target {
			continue
		}
		release := c.startSpares(ctx, []string{s.NodeID})
		err := c.pin(ctx, s, c.target)
		release()
		if err == nil {
			continue
		}
		for _, changed := range slices.Backward(c.servers[:i+1]) {
			if ctx.Err() == nil {
				err = errors.Join(err, c.pin(ctx, changed, changed.before))
			}
		}
		return c.failure(err)
	}

	// A server that is about to leave may still be the primary, with its old version.
	if required == nil || len(c.servers) < len(c.installedServers(c.group)) {
		return nil
	}
	return c.retryFor(ctx, recoveryTimeout, func() error { return c.cluster.require(ctx, c.group, target) })
}

// stopRank orders servers for a restart: broken ones, standbys, the primary, and then the spares,
// which cover the others.
func (r *Run) stopRank(s server) int {
	switch {
	case spare.Is(findServer(r.status, s.Group, s.NodeID)):
		return 3
	case !takesRequests(r.status, findServer(r.status, s.Group, s.NodeID)):
		return 0
	case findGroup(r.status, s.Group).GetHolder() != s.NodeID:
		return 1
	}
	return 2
}

// pin installs a server's files for a version, unless it has them. The host's other files stay as
// they are. The server restarts only if it runs another version.
func (c *versionChange) pin(ctx context.Context, s *changingServer, version string) error {
	h := s.host
	if s.has == version && h.installed.ServerConfig(s.Dir).Version == version && s.pinned {
		return nil
	}
	var stopping []string
	if s.has != version {
		stopping = []string{s.NodeID}
	}
	if err := c.awaitSafeToInstall(ctx, h, stopping); err != nil {
		return err
	}

	c.report(fmt.Sprintf("%s: installing the files of %s for %s", h.Address, version, s.NodeID))
	ctx, cancel := context.WithTimeoutCause(
		ctx,
		c.stepTimeout(),
		fmt.Errorf("it is not ready after %v", c.stepTimeout()),
	)
	defer cancel()
	files := c.withTrustInUse(h.managedFiles().WithServerOf(s.files[version], s.Dir))
	s.has = ""
	s.pinned = true
	c.touched = append(c.touched, h)
	flags := append(c.forceRestart(), "--force=true")
	if err := h.change(ctx, c.report, installScript, archive(files), flags...); err != nil {
		return fmt.Errorf("%s with %s: %w", s.NodeID, version, err)
	}
	s.has = version
	maps.Copy(h.installed, files)
	return nil
}

func (c *versionChange) failure(cause error) error {
	if _, hasAdvice := errors.AsType[Error](cause); hasAdvice {
		return cause
	}
	return Error{
		Cause: cause,
		Advice: fmt.Sprintf(
			"see 'hactl logs %s'; fix %s or put the previous version back into the file, and run apply again",
			c.group,
			c.target,
		),
	}
}
