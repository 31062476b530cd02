// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"net"
	"runtime"
	"testing"
)

func TestFindExposed(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("it reads /proc")
	}
	for _, c := range []struct {
		network, address string
		want             int
	}{{"tcp4", "127.0.0.1:0", 0}, {"tcp4", ":0", 1}, {"tcp", ":0", 1}} {
		listener, err := net.Listen(c.network, c.address)
		if err != nil {
			t.Fatal(err)
		}
		cfg := Config{Instances: []InstanceConfig{{Address: fmt.Sprint("127.0.0.1:", listener.Addr().(*net.TCPAddr).Port)}}}
		if got := cfg.findExposed(); len(got) != c.want {
			t.Errorf("%s: %q", listener.Addr(), got)
		}
		_ = listener.Close()
	}
}
