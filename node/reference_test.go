// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/testutil/refdoc"
)

const metricsIntro = "# Metrics\n\n" +
	"Each node serves these at `/metrics` on its HTTP port, with the standard `go_*` and `process_*` metrics.\n" +
	"Names that end in `_total` are counters. `hastate_gate_*` needs a gate, and `hastate_child_*` a model server\n" +
	"that hanode starts. See [Monitoring](../monitoring.md) for alerts.\n\n" +
	"| Metric and labels | Description |\n|---|---|\n"

// descFields matches Desc.String, the only way to read a Desc. A scrape would miss series without
// samples.
var descFields = regexp.MustCompile(
	`fqName: "(\w+)", help: ("(?:[^"\\]|\\.)*"),.* constLabels: \{(.*?)\}, variableLabels: \{(.*?)\}`,
)

func TestReferenceDocs(t *testing.T) {
	n, err := Open(Config{
		NodeID:  "n1",
		DataDir: t.TempDir(),
		Listen:  "127.0.0.1:0",
		Gate:    GateConfig{Listen: "127.0.0.1:0"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()

	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		n.httpServer.Registry.Describe(descs)
		new(child.Child).Metrics("default").Describe(descs)
		new(spare.Controller).Describe(descs)
	}()
	var rows []string
	for desc := range descs {
		m := descFields.FindStringSubmatch(desc.String())
		if m == nil {
			t.Errorf("cannot parse %s", desc)
			continue
		}
		if !strings.HasPrefix(m[1], "hastate_") {
			continue
		}
		help, err := strconv.Unquote(m[2])
		if err != nil {
			t.Error(err)
		}
		var labels []string
		for label := range strings.FieldsFuncSeq(m[3]+","+m[4], func(r rune) bool { return r == ',' }) {
			name, _, _ := strings.Cut(label, "=")
			labels = append(labels, name)
		}
		metric := m[1]
		if len(labels) > 0 {
			metric += "{" + strings.Join(labels, ",") + "}"
		}
		rows = append(rows, fmt.Sprintf("| `%s` | %s |\n", metric, refdoc.Escape(help)))
	}
	slices.Sort(rows)
	refdoc.Check(t, "../docs/reference/metrics.md", metricsIntro+strings.Join(rows, ""))
}
