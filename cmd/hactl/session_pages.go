// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"iter"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// pagesOf asks for one part of a long answer after the other, until the last one or an error. Each
// part has the deadline of a command, so neither the size of the job nor a slow reader ends it.
func pagesOf[P interface{ GetNextPageToken() string }](
	a *app,
	cmd *cobra.Command,
	ask func(ctx context.Context, service pb.SessionServiceClient, token string) (P, error),
) iter.Seq2[P, error] {
	return func(yield func(P, error) bool) {
		for token := ""; ; {
			page, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
				func(ctx context.Context, cc grpc.ClientConnInterface) (P, error) {
					return ask(ctx, pb.NewSessionServiceClient(cc), token)
				})
			if err == nil && token != "" && page.GetNextPageToken() == token {
				err = errors.New("the node returned the requested page token as the next one")
			}
			if !yield(page, err) || err != nil || page.GetNextPageToken() == "" {
				return
			}
			token = page.GetNextPageToken()
		}
	}
}
