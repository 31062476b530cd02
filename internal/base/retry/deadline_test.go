// SPDX-License-Identifier: Apache-2.0

package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestDefaultTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		longer, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		for parent, want := range map[context.Context]time.Duration{t.Context(): time.Second, longer: time.Hour} {
			ctx, end := DefaultTimeout(parent, time.Second)
			if deadline, _ := ctx.Deadline(); time.Until(deadline) != want {
				t.Errorf("the timeout is %v, want %v", time.Until(deadline), want)
			}
			end()
			if ctx.Err() == nil || parent.Err() != nil {
				t.Errorf("after cancel: %v, and for the parent: %v", ctx.Err(), parent.Err())
			}
		}
	})
}
