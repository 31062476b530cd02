// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestReload_RunningRequestsDoNotCountAsFailed(t *testing.T) {
	t.Parallel()
	r := startReloadable(t, "")
	r.waitWhole(t, 0)
	r.background(t, 4000)
	reloadNode(t, r.hosts[0], "")

	// The first report of the new process settles what the old one had in flight.
	h := hactl{t: t, flags: []string{"--endpoints", r.endpoints()[0]}}
	var report pb.GetAvailabilityResponse
	eventually(t, "a report of the new process", func() error {
		<-r.background(t, 5)
		if err := protojson.Unmarshal([]byte(h.ok("availability", "-o", "json")), &report); err != nil {
			return err
		}
		if report.GetRequests().GetCounts().GetServed() == 0 {
			return errors.New("no request is counted yet")
		}
		return nil
	})
	if counts := report.GetRequests().GetCounts(); counts.GetFailed() > 0 {
		t.Errorf("no request has failed, but the report says %v", counts)
	}
}
