// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// Optional tasks that hang or panic show in status, while the node keeps serving and leads the next
// term.
func TestOptionalTasks_DoNotAffectTheNode(t *testing.T) {
	t.Parallel()
	n, release := opens(t, single(t.TempDir())), make(chan struct{})
	defer close(release)
	endTerm := make(chan error)
	n.tasks.Add(tasks.NodeOptional, "audit", func(context.Context) error { panic("bug") })
	hanging := make(chan struct{}, 8)
	n.tasks.Add(tasks.LeaderOptional, "backup", func(context.Context) error {
		hanging <- struct{}{}
		<-release
		return nil
	})
	n.tasks.Add(tasks.LeaderCritical, "end of term", func(ctx context.Context) error {
		select {
		case err := <-endTerm:
			return err
		case <-ctx.Done():
			return nil
		}
	})
	runs(t, n)
	<-hanging
	endTerm <- errors.New("start again")
	wait.Until(t, time.Minute, func() error {
		got := strings.Join(n.Problems(), "; ")
		if n.consensus.TermsLed() < 2 ||
			n.coordinator.Load() == nil ||
			!strings.Contains(got, `"audit" failed`) ||
			!strings.Contains(got, `"backup" does not stop`) {
			return fmt.Errorf("%d terms led, problems %q", n.consensus.TermsLed(), got)
		}
		return nil
	})
	becomesReady(t, n)
}
