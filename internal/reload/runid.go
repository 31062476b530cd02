// SPDX-License-Identifier: Apache-2.0

package reload

import "context"

type runIDKey struct{}

// WithRunID returns the context for a node with a run ID. A start chooses that number at random, and
// each reload passes it on, so it changes only if the node's running requests are gone.
func WithRunID(ctx context.Context, id uint64) context.Context {
	return context.WithValue(ctx, runIDKey{}, id)
}

// RunID returns the argument of WithRunID, or 0.
func RunID(ctx context.Context) uint64 {
	id, _ := ctx.Value(runIDKey{}).(uint64)
	return id
}
