// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// switchoverTimeout allows for the longest drain and for waking a cold standby.
const switchoverTimeout = hastate.MaxDrainMillis*time.Millisecond + adapter.DefaultLoadTimeout + time.Minute

// serveAction changes a group and responds with the result as plain text.
func (s *Server) serveAction(w http.ResponseWriter, r *http.Request) {
	if err := r.ParseForm(); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	group := r.Form.Get("group")
	reason := r.Form.Get("reason")
	if group == "" {
		http.Error(w, "the request names no group", http.StatusBadRequest)
		return
	}
	var result string
	var err error
	ctx := r.Context()
	c := s.nodes.client()
	switch r.PathValue("name") {
	case "switchover":
		result, err = switchover(ctx, c, &pb.SwitchoverRequest{Group: group, To: r.Form.Get("to"), Reason: reason})
	case "pause":
		result = "Automatic failover of " + group + " is paused."
		_, err = call(ctx, c, client.Repeatable, pb.NewGroupServiceClient, pb.GroupServiceClient.Pause,
			&pb.PauseRequest{Group: group, Reason: reason})
	case "resume":
		result = "Automatic failover of " + group + " is on."
		_, err = call(
			ctx,
			c,
			client.Repeatable,
			pb.NewGroupServiceClient,
			pb.GroupServiceClient.Resume,
			&pb.ResumeRequest{Group: group},
		)
	default:
		http.NotFound(w, r)
		return
	}
	if err != nil {
		fail(w, err)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprint(w, describe.Escape(result))
}

func switchover(ctx context.Context, c *client.Client, req *pb.SwitchoverRequest) (string, error) {
	// Without this check, a request during an outage would wait and run much later.
	_, err := call(ctx, c, client.Repeatable, pb.NewGroupServiceClient, pb.GroupServiceClient.GetPrimary,
		&pb.GetPrimaryRequest{Group: req.GetGroup()})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, switchoverTimeout)
	defer cancel()
	resp, err := call(ctx, c, client.Once, pb.NewGroupServiceClient, pb.GroupServiceClient.Switchover, req)
	switch tr := resp.GetTransition(); {
	case errors.Is(err, hastate.ErrOutcomeUnknown):
		return "", errors.New(
			"the connection was lost, and the switchover may still finish: check the timeline before you retry",
		)
	case err != nil:
		return "", err
	case tr.GetOutcome() != pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING:
		return "", fmt.Errorf("%s did not take over: %s", tr.GetTo(), describe.TransitionDetail(tr))
	default:
		return tr.GetTo() + " is now the primary of " + tr.GetGroup() + ".", nil
	}
}
