// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/storage/purge"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestRemovals_APartlyAuditedPurgeMustRunAgain(t *testing.T) {
	var r Removals
	r.addAudited(&pb.AuditEntry{
		UnixMs:  time.Hour.Milliseconds(),
		Action:  "ErasureService/PurgeSessions",
		Target:  "selectors=900 selector=user=1 omitted=899",
		Outcome: "OK",
	})
	if r.Check() == nil {
		t.Error("899 users would come back")
	}
	r.addPurge(purge.NewRecords(2*time.Hour.Milliseconds(), "", [][]purge.Label{{{Key: "user", Value: "2"}}})[0])
	if err := r.Check(); err != nil {
		t.Errorf("after it has run again: %v", err)
	}
}
