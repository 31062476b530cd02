// SPDX-License-Identifier: Apache-2.0

package problem

import (
	"fmt"
	"regexp"
)

// ExposureWarning returns the warning of status about a model server that listens on all interfaces.
// ExposedNode reads that of any release, so its beginning must stay the same.
func ExposureWarning(node string, port int) string {
	return fmt.Sprintf("the model server of %s listens on all interfaces at port %d, "+
		"so clients can bypass the gate and its keys: "+
		"make it listen on 127.0.0.1, unless a firewall closes the port", node, port)
}

var exposureWarning = regexp.MustCompile(`^the model server of (\S+) listens on all interfaces at port (\d+),`)

// ExposedNode returns the node and the port in an ExposureWarning. Both are empty for another text.
func ExposedNode(warning string) (node, port string) {
	match := exposureWarning.FindStringSubmatch(warning)
	if match == nil {
		return "", ""
	}
	return match[1], match[2]
}
