// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"context"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// contributing/design/conversation-layout.md specifies these names.
const (
	clearPrefix, clearValue = fsm.ClearMarkerPrefix, "hastate: cleared conversation"
	chunkPrefix             = "conv-data/"
)

const clearInterval = 10 * time.Second

// FinishClears is the leader's task. It deletes the chunks of cleared conversations whose clients
// were interrupted, and retries at the next interval.
func (s Server) FinishClears(ctx context.Context) error {
	for retry.Sleep(ctx, clock.InAligned(clearInterval)) == nil {
		if !s.Eraser.dir.State.HasClearMarkers() {
			continue // listing would sort all new session keys under the state's lock
		}
		for _, group := range s.Eraser.dir.State.SessionGroups() {
			if err := s.finishClears(ctx, group); err != nil && ctx.Err() == nil {
				s.Eraser.log.Warn("cannot delete the data of a cleared conversation; will retry",
					"group", group,
					"error", err)
			}
		}
	}
	return nil
}

func (s Server) finishClears(ctx context.Context, group string) error {
	ctx, cancel := context.WithTimeout(ctx, clearInterval)
	defer cancel()
	markers, err := s.Eraser.dir.State.Sessions(fsm.SessionQuery{Group: group, Prefix: clearPrefix})
	for _, marker := range markers.Sessions {
		if err == nil && string(marker.GetValue()) == clearValue {
			err = s.finishClear(ctx, group, marker)
		}
	}
	return err
}

// finishClear deletes the chunks that a marker names, and the marker with the last of them.
func (s Server) finishClear(ctx context.Context, group string, marker *pb.Session) error {
	generation := strings.TrimPrefix(marker.GetId(), clearPrefix)
	query := fsm.SessionQuery{
		Group:    group,
		Prefix:   chunkPrefix + generation + "/",
		Limit:    hastate.MaxBatchOps - 1,
		KeysOnly: true,
	}
	for {
		page, err := s.Eraser.dir.State.Sessions(query)
		if err != nil {
			return err
		}
		query.After = page.Next
		if page.Next == "" {
			page.Sessions = append(page.Sessions, marker)
		}
		if err := s.deleteAll(ctx, group, page.Sessions); err != nil || page.Next == "" {
			return err
		}
	}
}
