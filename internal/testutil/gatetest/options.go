// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
)

// The functions in this file change the configuration of a gate in World.Add.

// OfKind tells the gate which preset the group's servers have.
func OfKind(kind string) func(*proxy.Config) {
	return func(c *proxy.Config) {
		c.Kind = func(string) string { return kind }
	}
}

// InferenceGroup tells the gate that the group serves inference, and includes RetryAtOnce.
func InferenceGroup(c *proxy.Config) {
	c.Inference = func(string) bool { return true }
	RetryAtOnce(c)
}

// WithResume gives the gate one route, which has a resume mode.
func WithResume(mode resume.Mode) func(*proxy.Config) {
	return func(c *proxy.Config) {
		c.Routes = []proxy.Route{{Resume: mode}}
	}
}

// ShortHold makes held requests give up after 50 ms.
func ShortHold(c *proxy.Config) {
	c.Limits.HoldTime = 50 * time.Millisecond
}

// RetryAtOnce shortens the pause before a request is sent to the same server again.
func RetryAtOnce(c *proxy.Config) {
	c.Cluster.(*view).cooldown = 5 * time.Millisecond
}

// SetProbeTimeout sets how long another gate may be silent. With 0, the gate's own timeouts apply.
func SetProbeTimeout(c *proxy.Config, timeout time.Duration) {
	c.Cluster.(*view).probeTimeout = timeout
}

// WithKeys requires API keys: k1 and k2 have the name web, and k3 has the name ci. The instances
// get the key "server".
func WithKeys(t *testing.T) func(*proxy.Config) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(path, []byte("web: k1\nweb: k2\nci: k3\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return func(c *proxy.Config) {
		keys, err := proxy.OpenAPIKeys(path)
		if err != nil {
			t.Fatal(err)
		}
		c.APIKeys = keys
		for i := range c.Instances {
			c.Instances[i].Authorization = func() string { return "Bearer server" }
		}
	}
}

// WithStore makes the default route store responses. The store is unreachable, which only requests
// that use it notice.
func WithStore(t testing.TB) func(*proxy.Config) {
	t.Helper()
	return func(c *proxy.Config) {
		store, err := client.Dial(client.Options{Endpoints: []string{quietAddress}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = store.Close() })
		c.Client = store
		c.StoreResponses = true
	}
}
