// SPDX-License-Identifier: Apache-2.0

package capability

import (
	"context"
	"testing"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// While a probe is renewed, streams can use the old result.
func TestPrefillProbes_KeepTheExpiredResult(t *testing.T) {
	probes := NewCache()
	want := prefill.Support{Text: true}
	defer probes.Close()
	open := func() upstream.Channel { return upstream.Channel{} }
	run := func(context.Context, upstream.Channel) (prefill.Support, error) { return want, nil }

	first := probes.start(prefillKey{}, 0, open, run)
	<-first.done
	second := probes.start(prefillKey{}, 0, open, run)
	if second == first || first.Previous.Text || second.Previous != want {
		t.Errorf("the probes have %+v and %+v", first.Previous, second.Previous)
	}
}
