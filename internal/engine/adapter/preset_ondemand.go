// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ReasonOnDemand is in the reason of an instance that is READY without a model. Unlike a server
// that never reports its model, it will report the one that it loads.
const ReasonOnDemand = "no model is in memory; the server loads one on demand"

// preparedFor is how long a prepared server counts as READY if no promotion follows. It has to
// outlast the drain of the old primary.
const preparedFor = 5 * time.Minute

// nothingToLoad reports whether a server can serve although it has no model in memory: it loads
// models on demand, and neither the group (asked) nor the configuration names one. There is no
// canary for such a server.
func (a *attached) nothingToLoad(ctx context.Context, l preset.Probe, asked *pb.ModelRef) bool {
	loader, ok := a.server.(preset.OnDemandLoader)
	if !ok ||
		l.State != pb.InstanceState_INSTANCE_STATE_LIVE ||
		a.cfg.Model != "" ||
		asked.GetName() != "" ||
		asked.GetDigest() != "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timeout)
	defer cancel()
	return loader.LoadsOnDemand(ctx)
}

// prepared reports whether a server in this state counts as READY because a Load found nothing to
// load. A switchover needs that of its target. At other times the server stays LIVE, so that
// standbys with a model in memory rank higher.
func (a *attached) prepared(state pb.InstanceState) bool {
	at := a.preparedAt.Load()
	return state == pb.InstanceState_INSTANCE_STATE_LIVE && at != nil && time.Since(*at) < preparedFor
}
