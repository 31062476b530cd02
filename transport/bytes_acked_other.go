// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package transport

import "net"

// bytesAcked needs the TCP_INFO of Linux.
func bytesAcked(net.Conn) uint64 { return 0 }
