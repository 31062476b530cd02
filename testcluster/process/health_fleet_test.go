// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/proc"
)

const (
	// hostVariable has the host's address in the environment of its model server.
	hostVariable = "HASTATE_TEST_HOST"
	// sdkTimeout is how long the OpenAI and Anthropic SDKs wait for a response.
	sdkTimeout = 10 * time.Minute
)

// upFleet is what `hactl up` runs at the defaults: two hosts with a server each, a witness and an
// application gate.
type upFleet struct {
	// hosts are the addresses of the two hosts with a server.
	hosts []string
	// url is the application gate's.
	url string
	key string
	// env lets hactl find the fleet.
	env []string
	up  *proc.Process
	// dir has fleet.yaml, and what hactl has written.
	dir string
}

// startUpFleet starts a fleet with one model, and returns once its application gate responds.
// model has the model's keys in fleet.yaml. perHost returns those of host 0 or 1, and may be nil.
func startUpFleet(t *testing.T, model object, perHost func(host int) object) *upFleet {
	return startUpModels(t, object{}, map[string]object{realModel: model}, perHost)
}

// placeOnHosts returns a model's per_host, which marks each server with its host.
func (f *upFleet) placeOnHosts(perHost func(host int) object) object {
	placements := object{}
	for i, address := range f.hosts {
		keys := object{}
		if perHost != nil {
			keys = perHost(i)
		}
		if keys["env"] == nil {
			keys["env"] = object{}
		}
		keys["env"].(object)[hostVariable] = address
		placements[address] = keys
	}
	return placements
}

// startUpModels is startUpFleet for any number of models. file has more keys of fleet.yaml.
func startUpModels(t *testing.T, file object, models map[string]object, perHost func(host int) object) *upFleet {
	return startUpWithFiles(t, file, models, perHost, nil)
}

// startUpWithFiles is startUpModels with more files beside fleet.yaml, by name.
func startUpWithFiles(
	t *testing.T,
	file object,
	models map[string]object,
	perHost func(host int) object,
	files map[string]string,
) *upFleet {
	at := newAddresses()
	listen := addresses(t, 1)[0]
	f := &upFleet{hosts: at[:2], url: "http://" + listen, env: []string{"XDG_CONFIG_HOME=" + t.TempDir()}}

	for _, model := range models {
		model["per_host"] = f.placeOnHosts(perHost)
	}
	file["models"] = models
	file["hosts"] = f.hosts
	file["witness"] = at[2]
	file["profile"] = "wan" // with its long lease, the test's own load causes no failover
	text, err := yaml.Marshal(file)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	f.dir = dir
	if err := os.WriteFile(filepath.Join(dir, "fleet.yaml"), text, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	keepFleetLogs(t, dir)

	f.up = start(t, proc.Spec{
		Name: "hactl up",
		Path: hactlPath,
		Args: []string{"up", "--dir", dir, "--listen", listen},
		Env:  f.env,
	})
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(f.status(t))
		}
		if err := f.up.Stop(patience); err != nil {
			t.Error(err)
		}
	})
	f.await(t, "the application gate", func() error {
		key, err := os.ReadFile(filepath.Join(dir, "client-key"))
		if err != nil {
			return err
		}
		f.key = strings.TrimSpace(string(key))
		res, err := f.request(within(t), http.MethodGet, "/v1/models", "")
		if err != nil {
			return err
		}
		return res.Body.Close()
	})
	return f
}

// keepFleetLogs makes the fleet in dir write its logs to bin/logs.
func keepFleetLogs(t *testing.T, dir string) {
	logs, err := filepath.Abs(filepath.Join("../../bin/logs", t.Name()))
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(os.RemoveAll(logs), os.MkdirAll(logs, 0o750), os.Symlink(logs, filepath.Join(dir, "logs")))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the fleet's logs are in bin/logs/%s", t.Name())
		}
	})
}

// await polls for as long as a server may take to start.
func (f *upFleet) await(t *testing.T, what string, check func() error) {
	t.Helper()
	eventuallyWithin(t, startTimeout, what, func() error {
		if !f.up.Running() {
			t.Fatalf("hactl up has exited:\n%s", f.up.Tail())
		}
		return check()
	})
}

// awaitReady waits until `hactl up` says that every model serves.
func (f *upFleet) awaitReady(t *testing.T) {
	t.Helper()
	f.await(t, "the fleet", func() error {
		if !strings.Contains(f.up.Tail(), "Ready at") {
			return errors.New(f.up.Tail())
		}
		return nil
	})
}

// awaitBoth waits until both servers have answered a request through the application gate. ask
// sends one, and returns the host that answered.
func (f *upFleet) awaitBoth(t *testing.T, ask func() (host string, err error)) {
	t.Helper()
	f.awaitReady(t)
	missing := slices.Clone(f.hosts)
	f.await(t, "an answer from each server", func() error {
		host, err := ask()
		if err != nil {
			return err
		}
		missing = slices.DeleteFunc(missing, func(h string) bool { return h == host })
		if len(missing) > 0 {
			return fmt.Errorf("none from %s", missing)
		}
		return nil
	})
}

// request calls the application gate, without retries. Any status but 200 is an error.
func (f *upFleet) request(ctx context.Context, method, path, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, f.url+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+f.key)
	req.Header.Set("Content-Type", "application/json")
	client := http.Client{Timeout: sdkTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode != http.StatusOK {
		defer res.Body.Close()
		return nil, fmt.Errorf("%s: %s", res.Status, readAll(res.Body))
	}
	return res, nil
}

// servingHost returns the host whose server began a response.
func servingHost(res *http.Response) string {
	host, _, _ := strings.Cut(res.Header.Get("X-Ha-Server"), "-")
	return host
}

// status returns the output of `hactl status`.
func (f *upFleet) status(t *testing.T) string {
	// The test's own context has ended when its cleanup runs.
	p, err := proc.Start(proc.Spec{Name: "hactl status", Path: hactlPath, Args: []string{"status"}, Env: f.env})
	if err != nil {
		t.Fatal(err)
	}
	ended(t, p)
	return p.Tail()
}

// serverPid returns the process of a host's server that has a word on its command line.
func serverPid(t *testing.T, host, word string) (pid int) {
	t.Helper()
	eventually(t, "the process "+word+" on "+host, func() (err error) {
		found := marked(hostVariable + "=" + host)
		for _, line := range found {
			id, command, _ := strings.Cut(line, " ")
			// A node's guard has the server's command in its own.
			if strings.Contains(command, word) && !strings.Contains(command, "hanode") {
				pid, err = strconv.Atoi(id)
				return err
			}
		}
		return fmt.Errorf("there are %q", found)
	})
	return pid
}
