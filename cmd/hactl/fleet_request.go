// SPDX-License-Identifier: Apache-2.0

package main

import (
	"github.com/hastate/hastate/internal/fleet/provision"
	nodeconfig "github.com/hastate/hastate/internal/hanode/config"
)

// fleetRequest returns the request to plan a directory, with all checks.
func fleetRequest(dir string) provision.Request {
	return provision.Request{Dir: dir, CheckStore: checkBackupStore, CheckNode: nodeconfig.CheckGenerated}
}
