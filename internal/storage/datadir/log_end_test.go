// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestEndOf(t *testing.T) {
	logs := raft.NewInmemStore()
	if end, err := endOf(logs); err != nil || end != (LogEnd{}) || !end.LoggedBy(1).IsZero() {
		t.Errorf("an empty log: %v, %v", end, err)
	}
	at := time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC)
	for i := range 5 {
		err := logs.StoreLog(&raft.Log{Index: uint64(i + 3), AppendedAt: at.Add(time.Duration(i) * time.Second)})
		if err != nil {
			t.Fatal(err)
		}
	}
	end, err := endOf(logs)
	if err != nil ||
		!end.LoggedBy(7).Equal(at.Add(4*time.Second)) ||
		!end.LoggedBy(1).Equal(at.Add(4*time.Second)) ||
		!end.LoggedBy(8).IsZero() {
		t.Errorf("%v, %v", end, err)
	}
}
