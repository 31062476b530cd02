// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
)

// targetsFile lists the nodes for Prometheus's file_sd_configs.
const targetsFile = "prometheus-targets.yaml"

func (l *layout) metricsTargets() string {
	var text strings.Builder
	text.WriteString("# Do not edit: each run of `hactl init` replaces this file.\n- targets:\n")
	for _, h := range l.hosts {
		fmt.Fprintf(&text, "    - %q\n", h.endpoint(httpPorts))
		for _, s := range h.servers {
			if s.Slot > 0 {
				fmt.Fprintf(&text, "    - %q # %s\n", h.endpoint(httpPorts+s.Slot), s.Name)
			}
		}
	}
	return text.String()
}
