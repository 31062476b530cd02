// SPDX-License-Identifier: Apache-2.0

package feature

import (
	"errors"
	"fmt"
	"strings"
)

// Baseline is the level that every peer must support. A cluster raises itself to it.
const Baseline = Level4

// ErrOlderPeer is the refusal of a program that is too old for a rolling upgrade or a rollback.
var ErrOlderPeer = errors.New("older than 0.7.0: upgrade all nodes and gates to 0.7.0 first, and then to this release")

// RefuseOlder returns ErrOlderPeer for a program, such as "node n1".
func RefuseOlder(who string) error { return fmt.Errorf("%s is %w", who, ErrOlderPeer) }

// CheckNode refuses a node whose highest level is below Baseline.
func CheckNode(id string, supported uint32) error {
	if supported < Baseline {
		return RefuseOlder("node " + id)
	}
	return nil
}

// CheckVersion refuses a program that reports no level, by its version. A build that is not a
// release passes.
func CheckVersion(who, version string) error {
	var minor, patch int
	_, err := fmt.Sscanf(strings.TrimPrefix(version, "v")+"\n", "0.%d.%d\n", &minor, &patch)
	isRelease := err == nil
	if isRelease && minor > 0 && minor < 7 {
		return RefuseOlder(who)
	}
	return nil
}
