// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestMaxNodes_IsWhatANodeCanKnow(t *testing.T) {
	if want := datadir.MaxAddresses + 1; maxNodes != want {
		t.Errorf("maxNodes is %d, want %d", maxNodes, want)
	}
}

func TestPlan_Size(t *testing.T) {
	for hosts, want := range map[int]string{
		16: "",
		17: "warning: 136 servers on 153 nodes exceed the supported 128 servers and 144 nodes",
		32: "256 servers need 288 nodes, but a cluster of more than 257 cannot form",
	} {
		var list []string
		for i := range hosts {
			list = append(list, fmt.Sprint("10.0.0.", i+1))
		}
		dir := memdir.New(t)
		put(t, dir, FleetFile, "hosts: ["+strings.Join(list, ", ")+"]\nmodels:\n  chat:\n    preset: vllm\n"+
			"    command: /opt/vllm serve /srv/m\n    gpus: [0, 1, 2, 3, 4, 5, 6, 7]\n")
		got := ""
		if p, err := NewPlan(Request{Dir: dir}); err != nil {
			got = err.Error()
		} else if len(p.Warnings) > 0 {
			got = "warning: " + strings.Join(p.Warnings, "\n")
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%d hosts: %q, want %q", hosts, got, want)
		}
	}
}

// A client's key must not cost a pass over all keys, in fleet.yaml or in the hosts' files.
func TestPlan_WorkGrowsNoFasterThanTheKeys(t *testing.T) {
	allocations := func(clients int) float64 {
		var text strings.Builder
		text.WriteString(twoModels + "keys:\n")
		for i := range clients {
			fmt.Fprintf(&text, "  team-%d: sk-%032d\n", i, i)
		}
		dir := memdir.New(t)
		apply(t, dir, text.String())
		return testing.AllocsPerRun(1, func() {
			if _, err := NewPlan(Request{Dir: dir, AppliedFile: text.String()}); err != nil {
				t.Fatal(err)
			}
		})
	}

	few := allocations(1)
	perKey := (allocations(201) - few) / 200
	if perKey > 200 {
		t.Errorf("each of 200 further keys takes %.0f allocations, want at most 200", perKey)
	}
}
