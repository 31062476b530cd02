// SPDX-License-Identifier: Apache-2.0

package api

import (
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc/peer"
)

func TestGateURLsSuitTheCaller(t *testing.T) {
	s := &Services{cfg: Config{Gates: func() []Gate {
		return []Gate{
			{NodeID: "n1", Address: "10.0.0.1:80", Silent: true},
			{NodeID: "n4", Address: "127.0.0.1:80"},
			{NodeID: "n2", Address: "[2001:db8::2]:80"},
			{NodeID: "n3", Address: "n3.example:443", TLS: true},
		}
	}}}
	for from, want := range map[string]string{
		"10.0.0.9":  "https://n3.example:443 http://[2001:db8::2]:80 http://10.0.0.1:80",
		"127.0.0.1": "https://n3.example:443 http://[2001:db8::2]:80 http://127.0.0.1:80 http://10.0.0.1:80",
	} {
		ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP(from), Port: 1}})
		if got := strings.Join(s.gateURLs(ctx, "n3"), " "); got != want {
			t.Errorf("from %s: %s, want %s", from, got, want)
		}
	}
}
