// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestOutdatedGate_LeavesAnUnknownKeyToOthers(t *testing.T) {
	oldKeys := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(oldKeys, []byte("b: chat groups=chat\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		const withApp = true
		f := startFleet(t, tellGroup, withApp, func(c *proxy.Config) {
			if c.Node == "n2" {
				c.APIKeys, _ = proxy.OpenAPIKeys(oldKeys)
				c.Outdated = func(context.Context) bool { return true }
			}
		})
		for range 20 {
			f.expect(embed, forChat, "200", "Authorization", "Bearer all")
			f.expect(embed, forChat, "401", "Authorization", "Bearer wrong")
		}

		f.entry = f.nodes[1]
		f.expect(embed, forChat, "503", "Authorization", "Bearer all")
		f.expect(embed, forChat, "200", "Authorization", "Bearer chat")
	})
}

func TestOpenJobs_LastWhileClientsAsk(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		primary := f.nodes[0].Gate
		for _, step := range []struct {
			request, body string
			open          bool
		}{
			{"POST /predict", `{"model":"churn"}`, false},
			{"POST /classify", `{"model":"churn"}`, false},
			{"POST /jobs", `{"model":"churn"}`, true},
			{"GET /jobs/7?model=churn", "", true},
		} {
			f.expect(step.request, step.body, "200", "Authorization", "Bearer all")
			if got := primary.HasOpenJobs("churn"); got != step.open {
				f.t.Errorf("after %s, open is %v", step.request, got)
			}
			wait.Elapse(time.Minute)
			if primary.HasOpenJobs("churn") {
				f.t.Errorf("the job is still open a minute after %s", step.request)
			}
		}
	})
}
