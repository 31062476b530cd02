// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
)

// unary binds a method of a service to its request, for call and callOn.
func unary[Service, Req, Resp any](service func(grpc.ClientConnInterface) Service,
	method func(Service, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req,
) func(context.Context, grpc.ClientConnInterface) (Resp, error) {
	return func(ctx context.Context, cc grpc.ClientConnInterface) (Resp, error) {
		return method(service(cc), ctx, req)
	}
}

// callOn is client.Call for an RPC that has a reply.
func callOn[R any](
	ctx context.Context,
	c *client.Client,
	kind client.Kind,
	rpc func(context.Context, grpc.ClientConnInterface) (R, error),
) (reply R, err error) {
	err = c.Call(ctx, kind, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
		reply, err = rpc(ctx, cc)
		return err
	})
	return reply, err
}
