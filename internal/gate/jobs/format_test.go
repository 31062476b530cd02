// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"log/slog"
	"testing"
)

func TestOwners_ReadsTheFirstFormat(t *testing.T) {
	owners := New("testdata/v1", slog.New(slog.DiscardHandler))
	if owners.isOthers("video", "job-1", "shop") || !owners.isOthers("video", "job-1", "ci") {
		t.Error("the job does not belong to shop")
	}
}
