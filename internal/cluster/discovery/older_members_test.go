// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestHello_RefusesAnOlderNode(t *testing.T) {
	n := openNode(t)
	_, err := n.Hello(t.Context(), &peerpb.HelloRequest{
		NodeId:          "n3",
		Address:         "n3:1",
		BootstrapExpect: 3,
		FeatureLevel:    feature.Level3,
	})
	if status.Code(err) != codes.AlreadyExists || remoteText(err) != feature.RefuseOlder("node n3").Error() {
		t.Errorf("got %v", err)
	}
	if _, seen := n.Seen(raft.ServerID("n3")); seen {
		t.Error("its greeting was stored")
	}
}

func TestEnter_WaitsBesideAnOlderMember(t *testing.T) {
	join := func() (*peerpb.JoinResponse, error) {
		t.Error("the node has asked to join")
		return nil, errors.New("too late")
	}
	older := servePeer(t, peerThat{id: "n1", cluster: "c1", older: true, join: join})
	n := opens(t, config{Config{NodeID: "n2", Join: []string{older}}, t.TempDir()})
	wait.Until(t, time.Minute, func() error {
		why, err := n.enterOnce(t.Context(), 0)
		if err != nil || !strings.Contains(why, "node n1 is older than") {
			return fmt.Errorf("waits for %q, %w", why, err)
		}
		return nil
	})
}
