// SPDX-License-Identifier: Apache-2.0

package input

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"
)

// Address removes surrounding space and trailing slashes from a host:port. A URL keeps its slashes.
// It also removes brackets around an IPv4 address, so that a template can write [$IP]:PORT for both
// families.
func Address(text string) string {
	if text = strings.TrimSpace(text); strings.Contains(text, "://") {
		return text
	}
	text = strings.TrimRight(text, "/")
	if host, port, err := net.SplitHostPort(text); err == nil {
		if ip, err := netip.ParseAddr(host); err == nil && ip.Is4() {
			return net.JoinHostPort(host, port)
		}
	}
	return text
}

// RefuseURL returns an error if text is a URL, for places that expect host:port.
func RefuseURL(text string) error {
	if !strings.Contains(text, "://") {
		return nil
	}
	if u, err := url.Parse(text); err == nil && u.Port() != "" {
		return fmt.Errorf("%q is a URL, but host:port is expected: write %s", text, u.Host)
	}
	return fmt.Errorf("%q is a URL, but host:port is expected: remove the scheme and path, and give the port", text)
}

// Prefix parses a CIDR range, or an IP address as the range of that one address.
func Prefix(text string) (netip.Prefix, error) {
	text = strings.TrimSpace(text)
	if addr, err := netip.ParseAddr(text); err == nil {
		addr = addr.Unmap()
		return netip.PrefixFrom(addr, addr.BitLen()), nil
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return prefix, fmt.Errorf("%q is not a CIDR range such as 10.0.0.0/8 or an IP address", text)
	}
	return prefix.Masked(), nil
}
