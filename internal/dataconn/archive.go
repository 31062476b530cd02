// SPDX-License-Identifier: Apache-2.0

// Package dataconn has an alias for rpc.SaveSnapshot.
package dataconn

import (
	"context"
	"io"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// SaveSnapshot calls rpc.SaveSnapshot.
func SaveSnapshot(ctx context.Context, cc grpc.ClientConnInterface, _ any, level pb.ReadLevel) (io.Reader, error) {
	return rpc.SaveSnapshot(ctx, cc, level)
}
