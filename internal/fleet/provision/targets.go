// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
)

// targetsFile lists the nodes for Prometheus's file_sd_configs.
const targetsFile = "prometheus-targets.yaml"

// metricsTargets returns the content of targetsFile.
func (l *layout) metricsTargets() string {
	var text strings.Builder
	text.WriteString("# Do not edit: each run of `hactl init` replaces this file.\n- targets:\n")
	for _, host := range l.hosts {
		fmt.Fprintf(&text, "    - %q\n", host.endpoint(httpBasePort))
		for _, s := range host.servers {
			fmt.Fprintf(&text, "    - %q # %s\n", host.endpoint(httpBasePort+s.Slot), s.Name)
		}
	}
	return text.String()
}
