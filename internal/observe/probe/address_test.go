// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/vip"
)

func TestCheckAddress(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	s := &Server{cfg: Config{VirtualAddress: vip.New(l, nil, slog.New(slog.DiscardHandler))}}
	expect := func(from, address, want string) {
		r := httptest.NewRequest(http.MethodGet, "/livez?address="+address, nil)
		r.RemoteAddr = from + ":1"
		if got := fmt.Sprint(s.checkAddress(r)); !strings.Contains(got, want) {
			t.Errorf("%q from %s: got %q, want %q", address, from, got, want)
		}
	}
	expect("127.0.0.1", "host", "must be an IP address")
	expect("203.0.113.9", "203.0.113.100", "own host")
	expect("127.0.0.1", "203.0.113.100", "<nil>")
	s.cfg.VirtualAddress.Release(t.Context(), 0)
	expect("127.0.0.1", "203.0.113.100", "has released")
}
