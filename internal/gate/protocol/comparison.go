// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/url"
	"strconv"
	"time"
)

// Comparison tells a server's gate that a request has failed at one server, and was served by another.
type Comparison struct {
	// Digest is the request's Digest.ID.
	Digest string
	// Won is set for the server that has served it.
	Won bool
	// Took is how long that has taken.
	Took time.Duration
}

// Encode returns the value of HeaderComparison.
func (c Comparison) Encode() string {
	return url.Values{"id": {c.Digest}, "won": {strconv.FormatBool(c.Won)}, "took": {c.Took.String()}}.Encode()
}

// ReadComparison reverses Encode. What it cannot read has no Digest.
func ReadComparison(value string) Comparison {
	query, _ := url.ParseQuery(value)
	took, err := time.ParseDuration(query.Get("took"))
	if err != nil || len(query.Get("id")) > maxDigest {
		return Comparison{}
	}
	return Comparison{Digest: query.Get("id"), Won: query.Get("won") == "true", Took: took}
}
