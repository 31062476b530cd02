// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestStandbysRoute_LeavesHungStandby(t *testing.T) {
	for _, hung := range []string{"host", "server"} {
		t.Run(hung, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var arrived atomic.Bool
				w := newWorld(t)
				w.add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					_, _ = io.Copy(io.Discard, r.Body)
					if arrived.Store(true); hung == "host" {
						w.hang("n1")
					}
					<-r.Context().Done()
				}), func(c *Config) {
					c.Instances[0].Status = func() InstanceStatus { return InstanceStatus{Failed: hung == "server" && arrived.Load()} }
				})
				primary := w.add("n2", echo, inferenceGroup, func(c *Config) { c.Routes = []Route{{Standbys: true}} })
				w.setStandbys("n1")
				w.serve(primary, 7)
				if res, text := ask(t, primary, "POST", "/v1/embeddings", "{}"); res.StatusCode != http.StatusOK || !arrived.Load() {
					t.Errorf("%s: %s", res.Status, text)
				}
			})
		})
	}
}
