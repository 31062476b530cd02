// SPDX-License-Identifier: Apache-2.0

package child

import (
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/serverlog"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A primary's holder may notice a crash, and kill what is left, before the process has exited.
func TestKill_OfAFailedServerIsACrashInItsHistory(t *testing.T) {
	for seen, want := range map[pb.InstanceState]string{
		pb.InstanceState_INSTANCE_STATE_READY:  serverlog.Stopped,
		pb.InstanceState_INSTANCE_STATE_DOWN:   serverlog.Crashed,
		pb.InstanceState_INSTANCE_STATE_FAILED: serverlog.Crashed,
	} {
		t.Run(seen.String(), func(t *testing.T) {
			s := run(t, idle, func(*Config) {})
			s.phase(Running, 1)
			state, _ := s.State()
			watched := &attached{child: s.Child}
			watched.awaitStart(state, adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY})
			watched.awaitStart(state, adapter.Status{State: seen})
			if err := s.Kill(within(t), "test"); err != nil {
				t.Fatal(err)
			}
			if events := s.history.History().Events; len(events) != 1 || events[0].Kind != want {
				t.Errorf("want one event %q: %+v", want, events)
			}
		})
	}
}
