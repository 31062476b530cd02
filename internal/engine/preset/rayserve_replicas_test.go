// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestRayServe_HeadWithoutReplicas(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, map[string]string{"/-/healthz": "success", "/-/routes": `{"/": "llm"}`}[r.URL.Path])
	}))
	defer proxy.Close()
	for deployment, want := range map[string]pb.InstanceState{
		`{"target_num_replicas": 1, "replicas": []}`: pb.InstanceState_INSTANCE_STATE_LOADING,
		`{"replicas": [{"state": "STARTING"}]}`:      pb.InstanceState_INSTANCE_STATE_LOADING,
		`{"replicas": [{"state": "RUNNING"}]}`:       pb.InstanceState_INSTANCE_STATE_READY,
		`{"target_num_replicas": 0, "replicas": []}`: pb.InstanceState_INSTANCE_STATE_READY,
		"no dashboard": pb.InstanceState_INSTANCE_STATE_READY,
	} {
		dashboard := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"applications": {"llm": {"deployments": {"Model": %s}}}}`, deployment)
		}))
		t.Setenv(rayDashboardVariable, dashboard.URL)
		if deployment == "no dashboard" {
			t.Setenv(rayDashboardVariable, "http://"+closedPort)
		}
		s, err := Open("rayserve", Config{Target: proxy.URL})
		if err != nil {
			t.Fatal(err)
		}
		if got := s.Probe(t.Context()); got.State != want {
			t.Errorf("%s: %+v, want %v", deployment, got, want)
		}
		s.Close()
		dashboard.Close()
	}
}

func TestRayDashboard_Default(t *testing.T) {
	t.Setenv(rayDashboardVariable, "")
	for target, want := range map[string]string{
		"http://localhost:8000":   "http://127.0.0.1:8265",
		"http://localhost:8001":   "",
		"http://ray.example:8000": "",
	} {
		if got := rayDashboard(target); got != want {
			t.Errorf("%s: %q, want %q", target, got, want)
		}
	}
}
