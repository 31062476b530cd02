// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/status/revision"
)

func TestFixture_StoredDrain(t *testing.T) {
	t.Parallel()
	text := readFile(t, "testdata/drained", "stored-drained.json")
	stored := revision.ParseDrained([]byte(text))
	if stored["10.0.0.2"].By != "operator@example" || string(stored.Encode()) != text {
		t.Errorf("%s is read as %+v", text, stored)
	}
}

func TestFixture_StoredOldFiles(t *testing.T) {
	t.Parallel()
	text := readFile(t, "testdata/drained", "stored-revision.json")
	stored := revision.Parse([]byte(text))
	if !slices.Equal(stored.OldFiles, []string{"10.0.0.2", "10.0.0.2-chat-1"}) ||
		!slices.Equal(stored.OldServers, []string{"10.0.0.2-chat-1"}) || string(stored.Encode()) != text {
		t.Errorf("%s is read as %+v", text, stored)
	}
}
