// SPDX-License-Identifier: Apache-2.0

package feature

import (
	"errors"
	"fmt"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Baseline is the level that every peer must support. A cluster raises itself to it.
const Baseline = Level5

// baselineMinor is that of the release 0.8, whose highest level is Baseline.
const baselineMinor = 8

// Shared returns the level of a new cluster whose founders support levels a and b. It is Baseline
// if one is not known.
func Shared(a, b uint32) uint32 { return max(Baseline, min(a, b)) }

// ErrOlderPeer is the refusal of a program that is too old for a rolling upgrade or a rollback.
var ErrOlderPeer = errors.New("older than 0.8.0: upgrade all nodes and gates to 0.8.0 first, and then to this release")

// RefuseOlder returns ErrOlderPeer for a program, such as "node n1".
func RefuseOlder(who string) error { return fmt.Errorf("%s is %w", who, ErrOlderPeer) }

// CheckNode refuses a node whose highest level is below Baseline.
func CheckNode(id string, supported uint32) error {
	if supported < Baseline {
		return RefuseOlder("node " + id)
	}
	return nil
}

// CheckMembers refuses the members in a status that are too old. One that is down can be removed,
// so it passes.
func CheckMembers(status *pb.StatusResponse) error {
	var errs []error
	for _, member := range status.GetMembers() {
		level, known := status.GetFeatureLevels().GetMembers()[member.GetNodeId()]
		if known && member.GetReachable() {
			errs = append(errs, CheckNode(member.GetNodeId(), level))
		}
	}
	return errors.Join(errs...)
}

// CheckVersion refuses a program that reports no level, by its version. A build such as
// v1.2.3-devel counts as the release that it names, and any other passes.
func CheckVersion(who, version string) error {
	version, _, _ = strings.Cut(version, "-devel")
	if minor := minorOf(version); minor > 0 && minor < baselineMinor {
		return RefuseOlder(who)
	}
	return nil
}

// CheckRollback refuses a release that cannot run in a cluster which has left Baseline. Any other
// version passes.
func CheckRollback(who, version string, cluster uint32) error {
	if cluster > Baseline && minorOf(version) == baselineMinor {
		return fmt.Errorf("%s supports only feature level %d, but the cluster is at level %d", who, Baseline, cluster)
	}
	return nil
}

// minorOf returns N for a release 0.N.x, and otherwise 0.
func minorOf(version string) int {
	var minor, patch int
	if _, err := fmt.Sscanf(strings.TrimPrefix(version, "v")+"\n", "0.%d.%d\n", &minor, &patch); err != nil {
		return 0
	}
	return minor
}
