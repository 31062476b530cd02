// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"net"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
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
		cfg := Config{
			Instances: []InstanceConfig{{Address: fmt.Sprint("127.0.0.1:", listener.Addr().(*net.TCPAddr).Port)}},
		}
		if got := cfg.findExposed(); len(got) != c.want {
			t.Errorf("%s: %q", listener.Addr(), got)
		}
		_ = listener.Close()
	}
}

func TestExposure_SlowReadingDoesNotDelayStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, found := &exposure{requests: make(chan chan struct{})}, make(chan []string, 1)
		go func() { _ = e.run(t.Context(), func() []string { return <-found }) }()
		expect := func(want ...string) {
			t.Helper()
			synctest.Wait()
			began := time.Now()
			if got := e.warnings(); !slices.Equal(got, want) || time.Since(began) > exposurePatience {
				t.Errorf("got %q after %s, want %q", got, time.Since(began), want)
			}
		}
		found <- []string{"first"}
		expect("first")
		wait.Elapse(2 * exposureAge)
		expect("first") // the second reading has not ended
		expect("first")
		found <- []string{"second"}
		expect("second")
	})
}
