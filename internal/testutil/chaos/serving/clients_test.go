// SPDX-License-Identifier: Apache-2.0

//go:build process

package serving

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

// The judge excuses a request that the gate gave up on. It knows one by the error's fields,
// whatever the message says.
func TestReadEvents_LostTwice(t *testing.T) {
	for fields, want := range map[string]bool{
		`"code":"primary_unavailable","should_retry":false,"message":"any text"`: true,
		`"code":"primary_unavailable","message":"too many model servers failed"`: false,
		`"code":"primary_unavailable","should_retry":true`:                       false,
		`"code":"server_error","should_retry":false`:                             false,
	} {
		var s record.Stream
		err := readEvents(strings.NewReader(`data: {"error":{`+fields+"}}\n\n"), &s)
		if err == nil || s.LostTwice != want {
			t.Errorf("%s: lost twice is %v, want %v; error %v", fields, s.LostTwice, want, err)
		}
	}
}
