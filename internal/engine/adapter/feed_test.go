// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// Three failed looks are to take three intervals, also if each of them breaks its connection.
func TestProbed_PaceOfFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, results := &probed{
			cfg:  Config{Interval: 500 * time.Millisecond},
			wake: make(chan struct{}, 1),
		}, []eventKind{heard, failed, unready, failed, heard}
		var looks []time.Duration
		begun := time.Now()
		p.probe = func(context.Context) event {
			looks = append(looks, time.Since(begun))
			select {
			case p.wake <- struct{}{}:
			default:
			}
			return event{kind: results[len(looks)-1]}
		}
		p.feed(t.Context(), func(event) bool { return len(looks) < len(results) })
		want := []time.Duration{
			0, 100 * time.Millisecond, 600 * time.Millisecond, 1100 * time.Millisecond, 1600 * time.Millisecond,
		}
		if !slices.Equal(looks, want) {
			t.Errorf("it was looked at %v, want %v", looks, want)
		}
	})
}
