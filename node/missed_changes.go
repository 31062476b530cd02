// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/revision"
)

// A host that was away during an apply returns with old files. Its servers go on serving what is still
// right, because they may be the last ones:
//
//   - Its gates may lack a key, a model or a path. They leave each refusal to a gate with current files,
//     and its servers become the primary only as a last resort.
//   - A server whose command or version has changed gets no requests.

const (
	reasonOldFiles  = "its host was away during an apply, and has old files"
	reasonOldServer = "its host was away during an apply that changed this server"
	// missedTTL is how long the store's record of that is cached.
	missedTTL = 100 * time.Millisecond
)

// missedChanges is what this node lacks of the fleet's last revision.
type missedChanges struct {
	// inFleet is set if the store has a revision.
	inFleet       bool
	files, server bool
	// applying is the ID of that revision while some host lacks it.
	applying string
	readAt   time.Time
}

func (n *Node) missedChanges() missedChanges {
	if cached := n.missed.Load(); cached != nil && time.Since(cached.readAt) < missedTTL {
		return *cached
	}
	return n.readMissedChanges()
}

func (n *Node) readMissedChanges() missedChanges {
	record, _, _ := n.machine.Session(auth.FleetGroup, revision.Session) // a failing disk is a problem of its own
	stored := revision.Parse(record.GetValue())
	missed := missedChanges{
		inFleet: stored.Number > 0,
		files:   slices.Contains(stored.OldFiles, n.cfg.NodeID),
		server:  slices.Contains(stored.OldServers, n.cfg.NodeID),
		readAt:  time.Now(),
	}
	if len(stored.Pending) > 0 {
		missed.applying = stored.ID()
	}
	n.missed.Store(&missed)
	return missed
}

// newOutdatedCheck returns proxy.Config.Outdated.
func (n *Node) newOutdatedCheck() func(context.Context) bool {
	patience := time.Now().Add(catchUpTime)
	return func(ctx context.Context) bool {
		left := time.Until(patience)
		if missed := n.missedChanges(); left <= 0 || !missed.inFleet {
			return missed.files
		}
		retry.PollFor(ctx, left, 5*time.Millisecond, func() bool {
			_, caughtUp := n.reads.FreshAsOf()
			return caughtUp
		})
		return n.readMissedChanges().files
	}
}

// describeMissedChanges keeps a server with old files from being chosen over a current one.
func (n *Node) describeMissedChanges(r *peerpb.CanvassResponse) {
	switch missed := n.missedChanges(); {
	case missed.server:
		r.Unwilling = true
		r.UnwillingReason = reasonOldServer
	case missed.files:
		r.Impaired = reasonOldFiles
	}
}
