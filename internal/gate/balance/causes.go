// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

// Causes is the set of requests that may have caused a stall. It has a digest of each one's ID,
// because gates of other applications get it too.
type Causes string

// With returns the set with one more request.
func (c Causes) With(requestID string) Causes { return c + Causes(causeDigest(requestID)) }

// Has reports whether a request is in the set.
func (c Causes) Has(requestID string) bool {
	return c != "" && strings.Contains(string(c), causeDigest(requestID))
}

func causeDigest(requestID string) string {
	sum := sha256.Sum256([]byte(requestID))
	return hex.EncodeToString(sum[:6]) + ";"
}
