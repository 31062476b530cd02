// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"testing"

	"github.com/cespare/xxhash/v2"
)

func TestDigest_CoversInputButNoTry(t *testing.T) {
	sum := func(name, value string) uint64 {
		digest := xxhash.New()
		addHeaders(digest, http.Header{name: {value}})
		return digest.Sum64()
	}
	for name, isInput := range map[string]bool{"X-Voice": true, "X-Stainless-Retry-Count": false, "Traceparent": false} {
		if differs := sum(name, "1") != sum(name, "2"); differs != isInput {
			t.Errorf("%s changes the digest: %v", name, differs)
		}
	}
}
