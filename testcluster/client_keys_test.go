// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// keyedCluster has the groups chat and code on each node. Their server takes 3 s for a request that
// says "slow".
func keyedCluster(t *testing.T, keys string) *Cluster {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys")
	succeeds(t)(nil, os.WriteFile(path, []byte(keys), 0o600))
	server := httpServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "slow") {
			wait.Elapse(3 * time.Second)
		}
		_, _ = io.WriteString(w, `{"data":[]}`)
	}))
	c := New(t, Options{Configure: func(cfg *node.Config) {
		file, err := proxy.OpenAPIKeys(path)
		succeeds(t)(nil, err)
		cfg.Gate.Listen, cfg.Gate.APIKeys, cfg.Gate.Group = newAddress(t), file, "chat"
		cfg.Gate.Routes = []proxy.Route{{Model: "chat", Group: "chat"}, {Model: "coder", Group: "code"}}
		chat, code := cfg.Instances[0], cfg.Instances[0]
		chat.Group, code.Group, code.Attach.Target = "chat", "code", newInstance(t, nil).Address()
		chat.Address, code.Address = server.Listener.Addr().String(), server.Listener.Addr().String()
		cfg.Instances = []node.InstanceConfig{chat, code}
	}})
	wait.Elapse(10 * time.Second)
	return c
}

func askWithKey(t *testing.T, address, key, body string, want int, headers ...string) {
	t.Helper()
	headers = append(headers, "Authorization: Bearer "+key, "Content-Type: application/json")
	if code, _, text := fetch(t, "POST", "http://"+address+"/v1/completions", body, headers...); code != want {
		t.Errorf("%s with the key %s at %s: got %d %s, want %d", body, key, address, code, text, want)
	}
}

func TestClientKeys_ARemovedKeyStopsWorkingEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const chat = `{"model":"chat"}`
		c := keyedCluster(t, "app: kept\nci: leaked\nold: unrecorded\n")
		kept := apikeys.ClientKeys{apikeys.Hash("kept"): "app"}
		both := apikeys.ClientKeys{apikeys.Hash("kept"): "app", apikeys.Hash("leaked"): "ci"}
		record := func(current, earlier apikeys.ClientKeys, removed ...string) {
			t.Helper()
			change, err := apikeys.CompareKeys(within(t), c.Client(), current, earlier)
			succeeds(t)(nil, err)
			succeeds(t)(nil, change.Record(within(t), c.Client()))
			again, err := apikeys.CompareKeys(within(t), c.Client(), current, earlier)
			if !slices.Equal(change.Removed, removed) || err != nil || !again.Empty() {
				t.Fatalf("removed %q, want %q; then %+v, %v", change.Removed, removed, again, err)
			}
			wait.Elapse(time.Second)
		}
		record(both, nil)
		app, down := startAppGate(t, insecure.NewCredentials(), c.Endpoints()...), c.Running()[0]
		askWithKey(t, app.address, "leaked", chat, http.StatusOK)
		down.Stop()
		record(kept, apikeys.ClientKeys{apikeys.Hash("unrecorded"): "old"}, "ci", "old")

		down.Start()
		for _, address := range []string{
			down.Node().GateAddress(), c.Others(down)[0].Node().GateAddress(), app.address,
		} {
			askWithKey(t, address, "leaked", chat, http.StatusUnauthorized)
			askWithKey(t, address, "unrecorded", chat, http.StatusUnauthorized)
			askWithKey(t, address, "kept", chat, http.StatusOK)
		}
		_, err := apikeys.CompareKeys(within(t), c.Client(), both, nil)
		if !errors.Is(err, apikeys.ErrRemoved) || !strings.Contains(err.Error(), apikeys.RemovedID("leaked")) {
			t.Fatalf("the key is listed again: %v", err)
		}
		succeeds(t)(c.Client().Sessions(auth.FleetGroup).Delete(within(t), &pb.DeleteRequest{
			Id: apikeys.RemovedID("leaked"),
		}))
		record(both, nil)
		askWithKey(t, down.Node().GateAddress(), "leaked", chat, http.StatusOK)
	})
}

func TestClientKeys_HaveTheirOwnModelsAndLimits(t *testing.T) {
	t.Parallel()
	for _, through := range []string{"a member", "an application gate"} {
		t.Run(through, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				const chat, coder = `{"model":"chat"}`, `{"model":"coder"}`
				c := keyedCluster(t, "all: any\nci: one groups=code rate=2/day\nci: two\nbatch: single concurrent=1\n")
				address := c.Running()[0].Node().GateAddress()
				if through != "a member" {
					address = startAppGate(t, insecure.NewCredentials(), c.Endpoints()...).address
				}
				askWithKey(t, address, "one", chat, http.StatusForbidden)
				askWithKey(t, address, "two", chat, http.StatusForbidden, "X-Ha-Client: all")
				for key, want := range map[string]int{"any": 2, "one": 1} {
					code, _, list := fetch(t, "GET", "http://"+address+"/v1/models", "", "Authorization: Bearer "+key)
					if code != http.StatusOK ||
						strings.Count(list, `"id"`) != want ||
						!strings.Contains(list, "coder") {
						t.Errorf("the models of %s: %d %s", key, code, list)
					}
				}
				askWithKey(t, address, "one", coder, http.StatusOK)
				askWithKey(t, address, "two", coder, http.StatusOK)
				askWithKey(t, address, "one", coder, http.StatusTooManyRequests)
				askWithKey(t, address, "any", coder, http.StatusOK)

				done := make(chan struct{})
				go func() {
					defer close(done)
					askWithKey(t, address, "single", `{"model":"chat","prompt":"slow"}`, http.StatusOK)
				}()
				wait.Elapse(time.Second)
				askWithKey(t, address, "single", chat, http.StatusTooManyRequests)
				<-done
				wait.Elapse(time.Second)
				askWithKey(t, address, "single", chat, http.StatusOK)
			})
		})
	}
}
