// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/status/revision"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The keys in the fixture's installed/client-keys.
const (
	keptKey    = "kept-key-0123456789abcdef"
	limitedKey = "limited-key-0123456789abcdef"
	removedKey = "removed-key-0123456789abcdef"
)

// TestFixture_RemovedKeys starts a host that missed the 'hactl apply' that removed a key. Its
// files still have the key, and only its data directory has the removal.
func TestFixture_RemovedKeys(t *testing.T) {
	t.Parallel()
	for _, release := range sampleSince("v0.5.0") {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			testRemovedKeys(t, release)
		})
	}
}

func testRemovedKeys(t *testing.T, release string) {
	t.Helper()
	dir := unpack(t, release, "removed-keys")
	requireText(t, dir, "installed/client-keys", removedKey)
	keys, err := proxy.OpenAPIKeys(filepath.Join(dir, "installed", "client-keys"))
	must(t, err)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "{}")
	}))
	t.Cleanup(server.Close)
	fallback := &proxy.Fallback{Targets: []string{server.URL}}
	n := startNode(t, dir, func(cfg *node.Config) {
		cfg.NodeID = "127.0.0.1"
		cfg.FleetRevision = []byte(readFile(t, dir, "installed", revision.File))
		cfg.Gate.Listen = "127.0.0.1:0"
		cfg.Gate.APIKeys = keys
		cfg.Gate.Routes = []proxy.Route{
			{Model: "chat", Group: "chat", Fallback: fallback},
			{Model: "code", Group: "code", Fallback: fallback},
		}
	})
	checkGateKeys(t, server.Client(), n.GateAddress())
	checkRecordedKeys(t, n.Address(), filepath.Join(dir, "prod"))

	status, err := pb.NewClusterServiceClient(connect(t, n)).Status(t.Context(), &pb.StatusRequest{AskOthers: true})
	must(t, err)
	want := expected[pb.StatusResponse](t, dir, "status").GetFleet()
	compare(t, "fleet revision", []*pb.FleetRevision{status.GetFleet()}, []*pb.FleetRevision{want})
}

// checkGateKeys checks that a gate refuses the removed key, and applies the limits of the key file.
func checkGateKeys(t *testing.T, httpClient *http.Client, address string) {
	t.Helper()
	for _, step := range []struct {
		key    string
		model  string
		status int
	}{
		{keptKey, "code", http.StatusOK},
		{removedKey, "chat", http.StatusUnauthorized},
		{limitedKey, "code", http.StatusForbidden},
		{limitedKey, "chat", http.StatusOK},
		{limitedKey, "chat", http.StatusTooManyRequests},
	} {
		body := strings.NewReader(`{"model":"` + step.model + `"}`)
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address+"/v1/completions", body)
		must(t, err)
		req.Header.Set("Authorization", "Bearer "+step.key)
		req.Header.Set("Content-Type", "application/json")
		res, err := httpClient.Do(req)
		must(t, err)
		must(t, res.Body.Close())
		if res.StatusCode != step.status {
			t.Errorf("%s with %s: got %s, want %d", step.model, step.key, res.Status, step.status)
		}
	}
}

// checkRecordedKeys compares the cluster's record with the directory, as 'hactl apply' does.
func checkRecordedKeys(t *testing.T, address, dir string) {
	t.Helper()
	_, err := pki.Init(dir, 2*365*24*time.Hour)
	must(t, err)
	plan, err := provision.NewPlan(provision.Request{Dir: dir})
	must(t, err)
	cluster, err := client.Dial(client.Options{Endpoints: []string{address}})
	must(t, err)
	defer func() { must(t, cluster.Close()) }()

	current, earlier := plan.ClientKeys()
	change, err := apikeys.CompareKeys(t.Context(), cluster, current, earlier)
	if err != nil || !change.Empty() {
		t.Errorf("the record differs from the unchanged directory: %+v, %v", change, err)
	}

	delete(current, apikeys.Hash(limitedKey))
	change, err = apikeys.CompareKeys(t.Context(), cluster, current, nil)
	if err != nil || !slices.Equal(change.Removed, []string{"ci"}) {
		t.Errorf("without the key of ci, the removed keys are %q: %v", change.Removed, err)
	}

	current[apikeys.Hash(removedKey)] = "old"
	_, err = apikeys.CompareKeys(t.Context(), cluster, current, nil)
	if !errors.Is(err, apikeys.ErrRemoved) {
		t.Errorf("listing the removed key again: got %v, want %v", err, apikeys.ErrRemoved)
	}
}
