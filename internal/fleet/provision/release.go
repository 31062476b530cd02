// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"regexp"
	"slices"
	"strconv"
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

// CheckRollback refuses a hanode that is too old for a cluster's feature level.
func CheckRollback(who, version string, level uint32) error {
	return feature.CheckRollback(who, releaseNumber.FindString(version), level)
}

// IsOlderRelease reports whether a version names an earlier release than another.
func IsOlderRelease(version, other string) bool {
	numbers := func(version string) (parts []int) {
		for text := range strings.SplitSeq(releaseNumber.FindString(version), ".") {
			number, _ := strconv.Atoi(text) // a version without a release is ruled out below
			parts = append(parts, number)
		}
		return parts
	}
	return releaseNumber.MatchString(version) && slices.Compare(numbers(version), numbers(other)) < 0
}
