// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

// Causes is a set of requests, such as those that may have caused a stall. It has a digest of each
// one's ID, because gates of other applications get it too.
type Causes string

// With returns the set with one more request.
func (c Causes) With(requestID string) Causes { return c + Causes(causeDigest(requestID)) }

// Has reports whether a request is in the set.
func (c Causes) Has(requestID string) bool {
	return c != "" && strings.Contains(string(c), causeDigest(requestID))
}

// IsUnusuallyLarge reports whether a request of a size may stall a server that has answered none above
// largestAnswered.
func IsUnusuallyLarge(size, largestAnswered int64) bool {
	const ordinary = 1 << 10
	return size > max(ordinary, 2*largestAnswered)
}

func causeDigest(requestID string) string {
	sum := sha256.Sum256([]byte(requestID))
	return hex.EncodeToString(sum[:6]) + ";"
}
