// SPDX-License-Identifier: Apache-2.0

package instance_test

import (
	"testing"
	"time"

	fakeengine "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/instance"
)

// Each request makes a step and then fails, while the health endpoint says that all is well.
func TestPreset_EveryRequestFails(t *testing.T) {
	for kind, options := range map[string][]string{"vllm": nil, "tgi": nil, "triton": nil, "mlserver": nil, "llamacpp": {"metrics"}} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			e := fakeengine.New(fakeengine.Config{Dialect: kind, Options: options, Fault: fakeengine.Fault{Broken: "*"}})
			if err := e.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(e.Kill)
			<-e.Loaded()
			w := startWatch(t, open(t, instance.Config{
				Kind: kind, Target: e.URL(), Metrics: e.MetricsURL(), Killable: true, Timeout: patience,
				Stall:  instance.Stall{Prefill: time.Hour, Idle: 200 * time.Millisecond},
				Canary: instance.Canary{Interval: 50 * time.Millisecond},
			}))
			w.until(t, "failed", isFailed("canaries in a row failed and no request succeeded"))
		})
	}
}
