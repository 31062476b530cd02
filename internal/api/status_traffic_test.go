// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestLeaseLosses_LeavesOutLostHosts(t *testing.T) {
	now := time.Now().UnixMilli()
	history := []*pb.Transition{
		{From: "n1", To: "n2", Reason: cause.ExpiredPrefix, GrantedUnixMs: now},
		{From: "n2", To: "n1", Reason: cause.NodeEndedText, GrantedUnixMs: now},
	}
	if got := leaseLosses(history); got != "" {
		t.Errorf("after two lost hosts: %s", got)
	}
	history = append(history, &pb.Transition{From: "n1", To: "n2", Reason: cause.NotRenewedText, GrantedUnixMs: now})
	if got := leaseLosses(history); !strings.Contains(got, "minutes: 1,") {
		t.Errorf("after a late renewal: %q", got)
	}
}
