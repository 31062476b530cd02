// SPDX-License-Identifier: Apache-2.0

package input

import (
	"fmt"
	"net"

	"github.com/hastate/hastate"
)

// CheckName refuses a node ID or group name that is empty, too long or has special characters.
func CheckName(what, s string) error {
	if s == "" {
		return fmt.Errorf("%s is missing: give it a name", what)
	}
	if len(s) > hastate.MaxNameBytes {
		return fmt.Errorf("%s is %d bytes, the limit is %d", what, len(s), hastate.MaxNameBytes)
	}
	for _, r := range s {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '-', r == '_', r == '.':
		default:
			return fmt.Errorf("%s %q contains %q: use letters, digits, '-', '_' and '.'", what, s, r)
		}
	}
	return nil
}

// Loopback reports whether a host is localhost or a loopback IP address.
func Loopback(host string) bool {
	if host == "localhost" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}
