// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestAudit_BoundsText(t *testing.T) {
	m := newMachine(t)
	must(t, m, raiseLevel(2), audit(&pb.AuditEntry{
		Number: 7,
		Who:    "a\x1b[0m\n",
		Target: "x" + strings.Repeat("é", 200),
	}))
	page, _ := m.Audit(fsm.AuditQuery{})
	e := page[0]
	if e.GetNumber() != 1 ||
		e.GetUnixMs() != 1000 ||
		e.GetWho() != "a\uFFFD[0m\uFFFD" ||
		e.GetTarget() != "x"+strings.Repeat("é", 127) {
		t.Errorf("entry %v", e)
	}
}
