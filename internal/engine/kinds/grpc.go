// SPDX-License-Identifier: Apache-2.0

package kinds

import (
	"net"
	"strings"
)

// GRPCPort describes a server that has gRPC on a port of its own.
type GRPCPort struct {
	// Port is the default, which is assumed while the server has its default HTTPPort.
	Port     string
	HTTPPort string
	// Flag changes the port.
	Flag string
}

// Address returns where a server with HTTP at httpAddress has gRPC, or "" if that is not known.
// command starts the server, and may be empty.
func (g GRPCPort) Address(httpAddress string, command []string) string {
	host, httpPort, err := net.SplitHostPort(httpAddress)
	if err != nil || g.Port == "" {
		return ""
	}
	words := strings.Fields(strings.ReplaceAll(strings.Join(command, " "), "=", " ")) // also inside sh -c
	for i := len(words) - 2; i >= 0; i-- {
		if words[i] != g.Flag {
			continue
		}
		if strings.Trim(words[i+1], "0123456789") != "" { // such as a shell variable
			return ""
		}
		return net.JoinHostPort(host, words[i+1])
	}
	if httpPort != g.HTTPPort {
		return ""
	}
	return net.JoinHostPort(host, g.Port)
}
