// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"net/http"

	"github.com/hastate/hastate/internal/gate/protocol"
)

// HasStandardPaths reports whether a group is known to have inference servers, whose paths the gate knows.
func (c *Config) HasStandardPaths(group string) bool {
	return c.Cluster.Inference(group) && !c.Cluster.Kind(group).Init.CustomRoutes
}

// CheckPath refuses a request with NotInference if its server has turned out to have standard paths.
func (e *Exchange) CheckPath() *protocol.Failure {
	if e.NotInference == "" || !e.Config.HasStandardPaths(e.Group) {
		return nil
	}
	return e.Reject("path", &protocol.Failure{Status: http.StatusForbidden, Reason: e.NotInference})
}
