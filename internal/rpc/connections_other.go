// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package rpc

import (
	"log/slog"
	"net"
)

// Outside Linux this package is only linked into hactl, which runs no gRPC server.

func maxConnections() int { return 0 }

// LimitConnections returns l unchanged: finding idle connections needs the TCP_INFO of Linux.
func LimitConnections(l net.Listener, _ int, _ string, _ *slog.Logger) net.Listener { return l }
