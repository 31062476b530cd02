// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"google.golang.org/grpc/status"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Denied reports whether a node denied a request because of the caller's certificate. Unlike a
// proxy's PERMISSION_DENIED, that holds at every endpoint.
func Denied(err error) bool {
	for _, detail := range status.Convert(err).Details() {
		if _, ok := detail.(*pb.AccessDenied); ok {
			return true
		}
	}
	return false
}
