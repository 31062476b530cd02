// SPDX-License-Identifier: Apache-2.0

package node

import (
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
)

func TestFenceOf_PresetBehindGate(t *testing.T) {
	in := InstanceConfig{Address: "127.0.0.1:8000"}
	in.Attach.Kind, in.Attach.Target = "vllm", "http://"+in.Address
	if got := (Config{Gate: GateConfig{Listen: "127.0.0.1:0"}}).FenceOf(in); got != adapter.FenceGate {
		t.Errorf("the fence is %q", got)
	}
}
