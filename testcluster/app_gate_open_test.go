// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/node"
)

func TestAppGate_BeyondLoopbackNeedsMembersWithKeys(t *testing.T) {
	t.Parallel()
	for _, hasKeys := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, Options{Configure: func(cfg *node.Config) {
				cfg.Gate.Listen = newAddress(t)
				if hasKeys {
					cfg.Gate.APIKeys = clientKeys(t)
				}
			}})
			c.WaitReady()
			l, err := sockets.Listen("127.0.0.1:0")
			succeeds(t)(nil, err)

			// The gate is to replace a running one, and stops once it has.
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			err = appgate.Run(ctx, appgate.Config{
				Members:     c.Endpoints(),
				Credentials: insecure.NewCredentials(),
				Logger:      slog.New(slog.NewTextHandler(t.Output(), nil)),
				NeedsKeys:   true,
				TakeOver:    stop,
			}, l)
			tookOver := ctx.Err() != nil
			refused := err != nil && strings.Contains(err.Error(), `"open: true"`)
			if tookOver != hasKeys || refused == hasKeys {
				t.Errorf("with keys %v: took over %v, error %v", hasKeys, tookOver, err)
			}
		})
	}
}
