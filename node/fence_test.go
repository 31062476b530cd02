// SPDX-License-Identifier: Apache-2.0

package node

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
)

func TestConfig_Fence(t *testing.T) {
	for _, tc := range []struct {
		fence      adapter.Fence
		gate, want string
	}{
		{"", "127.0.0.1:0", ""},
		{adapter.FenceGate, "127.0.0.1:0", ""},
		{adapter.FenceGate, "", "this node has no gate"},
		{adapter.FenceAuto, "", "cannot be told to end its work"},
		{adapter.FenceKill, "127.0.0.1:0", "cannot be told to end its work"},
	} {
		err := Config{
			NodeID: "n1", DataDir: "data", Listen: "127.0.0.1:0", Gate: GateConfig{Listen: tc.gate},
			Instances: []InstanceConfig{{
				Address: "127.0.0.1:11434",
				Attach:  adapter.Config{Kind: "ollama", Target: "http://127.0.0.1:11434", Fence: tc.fence},
			}},
		}.Validate()
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("fence %q, gate %q: %v, want %q", tc.fence, tc.gate, err, tc.want)
		}
	}
}
