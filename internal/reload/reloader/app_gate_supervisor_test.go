// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestAwaitHang(t *testing.T) {
	// An x is a probe without a response, and a p is one during which the machine sleeps for an hour.
	for probes, want := range map[string]bool{
		"..xxxxxxxxxx.":                  true,
		"..xxxxxxxxx.":                   false,
		strings.Repeat("xxxxxxxxx.", 10): false,
		"..p..":                          false,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			left := probes
			fails := func(probe context.Context) bool {
				if left == "" {
					cancel()
					return false
				}
				outcome := left[0]
				left = left[1:]
				switch outcome {
				case 'x':
					<-probe.Done()
				case 'p':
					wait.Elapse(time.Hour)
				}
				return outcome != '.'
			}
			if got := awaitHang(ctx, fails); got != want {
				t.Errorf("%s: got %t", probes, got)
			}
		})
	}
}
