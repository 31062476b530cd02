// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"reflect"
	"testing"

	"github.com/hastate/hastate/internal/engine/weights"
)

func TestRecord_ReadsTheFirstFormat(t *testing.T) {
	want := record{
		Process:  processID{Boot: "b1", PID: 412, Ticks: 9000},
		Source:   "/models/v2.gguf",
		Identity: weights.Identity{{Name: "v2.gguf", Files: "gguf:3f2a", Reported: "9c1e"}},
		Names:    names{Current: "v2.gguf", Former: "v1.gguf", Edit: "2-abc"},
	}
	if got := readRecord("testdata/weights-v1.json"); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v", got)
	}
}

func TestRecord_ReadsTheSecondFormat(t *testing.T) {
	want := record{
		Format:  2,
		Process: processID{Boot: "b1", PID: 412, Ticks: 9000},
		Source:  "/models/v2.gguf",
		Identity: weights.Identity{{
			Name:     "v2.gguf",
			Version:  "chat:v2",
			Files:    "gguf:3f2a",
			Reported: "9c1e",
			Parts:    "GGUF+chat+template=0a1b2c3d&GGUF+tokenizer=4e5f6a7b",
		}},
		Names: names{Current: "v2.gguf"},
	}
	if got := readRecord("testdata/weights-v2.json"); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v", got)
	}
}
