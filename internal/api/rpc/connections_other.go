// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package rpc

import "net"

// Outside Linux this package is only linked into hactl, which runs no gRPC server.

func maxConnections() int { return connectionsCap }

func silence(*net.TCPConn) (ms uint32, open bool) { return 0, true }
