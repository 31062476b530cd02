// SPDX-License-Identifier: Apache-2.0

package sockets

import (
	"bufio"
	"fmt"
	"os"
	"strings"
)

// ListensOnAll reports whether a process listens at a port on all interfaces.
func ListensOnAll(port int) bool {
	if Substituted() {
		return false // the kernel's ports are not those of the in-memory network
	}
	return hasWildcardListener("tcp", port) || hasWildcardListener("tcp6", port)
}

// hasWildcardListener searches one of the kernel's socket tables.
func hasWildcardListener(table string, port int) bool {
	file, err := os.Open("/proc/net/" + table)
	if err != nil {
		return false // it is not Linux, or has no IPv6
	}
	defer func() { _ = file.Close() }()
	const listening = "0A"
	rows := bufio.NewScanner(file)
	rows.Scan()
	for rows.Scan() { // the first row is the header
		// Listeners come first, and a busy host has very many other rows.
		fields := strings.Fields(rows.Text())
		if len(fields) < 4 || fields[3] != listening {
			break
		}
		if strings.TrimLeft(fields[1], "0") == fmt.Sprintf(":%04X", port) {
			return true
		}
	}
	return false
}
