// SPDX-License-Identifier: Apache-2.0

package sockets

import (
	"regexp"
	"strings"
)

// gRPC passes handshake errors on as text only.
var rejectedHandshake = regexp.MustCompile(
	`(remote error: tls|\bx509): .*[^"\\]|tls: first record does not look like a TLS handshake`,
)

// RejectedHandshake returns why one side of a TLS handshake rejected the other, which shows that
// the server is running. It is empty for any other error, and for nil.
func RejectedHandshake(err error) string {
	if err == nil {
		return ""
	}
	return strings.ReplaceAll(rejectedHandshake.FindString(err.Error()), `\"`, `"`)
}
