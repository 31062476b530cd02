// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"regexp"
	"strings"

	"github.com/hastate/hastate/internal/state/feature"
)

// releaseNumber matches the release in a program's version, or in the name of a package.
var releaseNumber = regexp.MustCompile(`\d+\.\d+\.\d+`)

// CheckRelease refuses a hanode that is too old to work with this one. A fleet may run its own
// build, such as v1.2.3-devel-COMMIT, which counts as the release that it names.
func CheckRelease(who, version string) error {
	return feature.CheckVersion(who, releaseNumber.FindString(version))
}

// CheckRollback refuses a hanode that is too old for a cluster's feature level. A development build
// passes, because it may support more than the release that it names.
func CheckRollback(who, version string, level uint32) error {
	if strings.Contains(version, "devel") {
		return nil
	}
	return feature.CheckRollback(who, releaseNumber.FindString(version), level)
}
