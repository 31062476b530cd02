// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"net"
	"net/url"
	"slices"

	"github.com/hastate/hastate/internal/base/input"
)

// Gate is the gate of a member.
type Gate struct {
	NodeID string
	// Address is the advertised host:port.
	Address string
	TLS     bool
	// Silent is true if the member does not answer this node.
	Silent bool
}

func (g Gate) url() string {
	u := url.URL{Scheme: "http", Host: g.Address}
	if g.TLS {
		u.Scheme = "https"
	}
	return u.String()
}

// gateURLs lists the gates that the caller can use, the best first.
func (s *Services) gateURLs(ctx context.Context, primary string) []string {
	if s.cfg.Gates == nil {
		return nil
	}
	gates := s.cfg.Gates()
	if !callerOnLoopback(ctx) {
		gates = slices.DeleteFunc(gates, func(g Gate) bool { return onLoopback(g.Address) })
	}
	rank := func(g Gate) int {
		switch {
		case g.Silent:
			return 2
		case g.NodeID != primary:
			return 1
		}
		return 0
	}
	slices.SortFunc(gates, func(a, b Gate) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.NodeID, b.NodeID)) })
	urls := make([]string, len(gates))
	for i, g := range gates {
		urls[i] = g.url()
	}
	return urls
}

func onLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && input.Loopback(host)
}
