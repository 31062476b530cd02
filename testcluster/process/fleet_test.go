// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

// localFleet is a directory from `hactl init` whose hosts are loopback addresses.
type localFleet struct {
	dir, key string
	// at are the addresses of the hosts.
	at     []string
	client *http.Client
}

// initFleet runs the program hactl on a fleet.yaml with up to three hosts. models is the value of
// that key.
func initFleet(t *testing.T, hactl string, hosts int, models string) localFleet {
	at := newAddresses()[:hosts]
	// With the long lease of wan, the test's own load causes no failover.
	return initFleetFile(t, hactl, at,
		fmt.Sprintf("hosts: [%s]\nprofile: wan\nmodels: %s\n", strings.Join(at, ", "), models))
}

// initFleetFile is initFleet for any fleet.yaml.
func initFleetFile(t *testing.T, hactl string, at []string, text string) localFleet {
	f := localFleet{dir: t.TempDir(), at: at}
	if err := os.WriteFile(filepath.Join(f.dir, "fleet.yaml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := runProgram(t, []string{"XDG_CONFIG_HOME=" + t.TempDir()}, hactl, "init", "--dir", f.dir); r.code != 0 {
		t.Fatal(r)
	}
	f.key = strings.TrimSpace(contentOf(t, f.dir, "client-key"))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(contentOf(t, f.dir, "ca.pem")))
	f.client = &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true},
	}
	return f
}

// startNodes runs every node of the directory with the program hanode.
func (f localFleet) startNodes(t *testing.T, hanode string, env ...string) (nodes []*proc.Process) {
	err := filepath.WalkDir(f.dir, func(path string, _ fs.DirEntry, err error) error {
		if filepath.Base(path) == "hanode.yaml" {
			nodes = append(nodes, start(t, proc.Spec{
				Name: strings.TrimPrefix(path, f.dir),
				Path: hanode,
				Args: []string{"run", "--config", path, "--data-dir", memdir.New(t)},
				Env:  env,
			}))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return nodes
}

// startAppGate runs `hanode gate` on the directory's bundle, and returns its URL once it has the
// routes.
func (f localFleet) startAppGate(t *testing.T, hanode string) (url string) {
	_, url = f.startAppGateProcess(t, hanode)
	return url
}

// startAppGateProcess is startAppGate with environment variables, and also returns the process.
func (f localFleet) startAppGateProcess(t *testing.T, hanode string, env ...string) (_ *proc.Process, url string) {
	address := addresses(t, 1)[0]
	gate := start(t, proc.Spec{
		Name: "application gate",
		Path: hanode,
		Args: []string{"gate", filepath.Join(f.dir, "app-gate"), "--listen", address},
		Env:  env,
	})
	eventuallyWithin(t, startTimeout, "the application gate", func() error {
		res, err := f.send(t, http.MethodGet, "http://"+address+"/v1/models", "")
		if err == nil {
			_ = res.Body.Close() // only the status counts
		}
		return err
	})
	return gate, "http://" + address
}

// send makes a request with the client's key. Any status but 200 is an error.
func (f localFleet) send(t *testing.T, method, url, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(within(t), method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+f.key)
	req.Header.Set("Content-Type", "application/json")
	res, err := f.client.Do(req)
	if err == nil && res.StatusCode != http.StatusOK {
		defer res.Body.Close()
		return nil, fmt.Errorf("%s %s: %s: %s", url, body, res.Status, readAll(res.Body))
	}
	return res, err
}
