// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/proc"
)

// The two configurations that users start from.
const (
	defaultSettings = "defaults"
	initSettings    = "init"
)

// initCluster is two hosts whose nodes start a model server, and a witness, whose gate the clients
// use. It has the fixed ports of `hactl init`, so it needs a network namespace.
type initCluster struct {
	servers []scriptedHost
	nodes   []*proc.Process
	// url, key and ca are what a client needs.
	url, key, ca string
	witnessLog   string
}

var subnets atomic.Int32

// newAddresses returns three loopback addresses that no other test has.
func newAddresses() []string {
	subnet := fmt.Sprintf("127.0.%d.", 100+subnets.Add(1)%150)
	return []string{subnet + "1", subnet + "2", subnet + "3"}
}

// startInitCluster runs the files that `hactl init` writes, or with defaultSettings only their
// addresses and certificates. The command's 127.0.0.1 becomes each host's address. prepare may be
// nil.
func startInitCluster(
	t *testing.T,
	settings, preset string,
	command []string,
	prepare func(h scriptedHost, witness bool) (env []string),
) *initCluster {
	dir, at := t.TempDir(), newAddresses()
	prod := filepath.Join(dir, "prod")
	ctl := func(args ...string) {
		if r := runProgram(t, []string{"XDG_CONFIG_HOME=" + dir}, hactlPath, args...); r.code != 0 {
			t.Fatal(r)
		}
	}
	ctl(append(
		[]string{"init", "--hosts", at[0] + "," + at[1], "--witness", at[2], "--preset", preset, "--dir", prod, "--"},
		command...,
	)...)
	key, err := os.ReadFile(filepath.Join(prod, "client-key"))
	if err != nil {
		t.Fatal(err)
	}
	c := &initCluster{
		url: "https://" + at[2] + ":8443",
		key: strings.TrimSpace(string(key)),
		ca:  filepath.Join(prod, "ca.pem"),
	}
	if settings == defaultSettings {
		c.url = "http://" + at[2] + ":8443"
	}
	for _, address := range at {
		h := scriptedHost{address, filepath.Join(prod, address)}
		path := filepath.Join(h.dir, "hanode.yaml")
		config, err := os.ReadFile(path)
		// A host is one process here, so its own node gets the server.
		ofServer, _ := os.ReadFile(filepath.Join(h.dir, "default-1", "hanode.yaml")) // the witness has none
		if _, server, found := strings.Cut(string(ofServer), "\ninstances:"); found {
			config = append(config, "instances:"+server...)
		}
		if err == nil && settings == defaultSettings {
			config, err = withDefaults(config, command)
		}
		err = errors.Join(err,
			os.WriteFile(path, []byte(strings.ReplaceAll(string(config), "127.0.0.1", address)), 0o600))
		if err != nil {
			t.Fatal(err)
		}
		// With the long lease of wan, the test's own load causes no second failover.
		args := []string{
			"run", "--config", path, "--data-dir", filepath.Join(dir, address), "--profile", election.Wan.Name,
			"--gate-access-log",
		}
		env, log, witness := h.environment(), keptLog(t, address), address == at[2]
		if prepare != nil {
			env = append(env, prepare(h, witness)...)
		}
		c.nodes = append(c.nodes, start(t, proc.Spec{
			Name:   "node " + address,
			Path:   hanodePath,
			Args:   args,
			Env:    env,
			Output: log,
		}))
		if witness {
			c.witnessLog = log.Name()
		} else {
			c.servers = append(c.servers, h)
		}
	}
	c.settle(t)
	ctl("--context", "prod", "--timeout", "1m", "group", "set", "--max-failovers", "0")
	return c
}

// withDefaults removes the optional settings from a configuration, and init's additions to the
// command.
func withDefaults(text []byte, command []string) ([]byte, error) {
	var config object
	if err := yaml.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	keep := func(section any, keys ...string) {
		maps.DeleteFunc(section.(object), func(key string, _ any) bool { return !slices.Contains(keys, key) })
	}
	keep(config, "node_id", "listen", "http_listen", "join", "bootstrap_expect", "tls", "gate", "instances")
	keep(config["gate"], "listen")
	if instances, ok := config["instances"].([]any); ok {
		keep(instances[0], "kind", "target")
		config["child"] = object{"command": command}
	}
	return yaml.Marshal(config)
}

// keptLog returns a file in bin/logs for a process's whole output, which is too long for the
// test's.
func keptLog(t *testing.T, name string) *os.File {
	dir := filepath.Join("../../bin/logs", t.Name())
	if err := os.MkdirAll(dir, 0o750); err != nil {
		t.Fatal(err)
	}
	file, err := os.Create(filepath.Join(dir, name[strings.LastIndex(name, ".")+1:]+".log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = file.Close()
		if t.Failed() {
			t.Logf("the output of %s is in %s", name, strings.TrimPrefix(file.Name(), "../../"))
		}
	})
	return file
}

// settle waits for a primary and a standby, and returns the primary.
func (c *initCluster) settle(t *testing.T) (primary scriptedHost) {
	t.Helper()
	is := func(h scriptedHost, role string) error {
		return expectOK(t.Context(), http.MethodGet, "http://"+h.address+":7101/"+role, "")
	}
	eventuallyWithin(t, startTimeout, "a primary and a standby", func() error {
		for _, node := range c.nodes {
			if !node.Running() {
				t.Fatalf("%s has exited:\n%s", node.Spec.Name, node.Tail())
			}
		}
		standby := c.servers[1]
		primary = c.servers[0]
		if is(primary, "primary") != nil {
			primary, standby = standby, primary
		}
		return errors.Join(is(primary, "primary"), is(standby, "standby"))
	})
	return primary
}

// awaitRestart waits until the server with that pid has been replaced by one that responds.
func (c *initCluster) awaitRestart(t *testing.T, h scriptedHost, pid int) {
	awaitExit(t, h, pid)
	eventuallyWithin(t, startTimeout, "a restarted server", func() error {
		return expectOK(t.Context(), http.MethodGet, h.url()+"/health", "")
	})
}

// gateLog returns the output so far of the node that clients use.
func (c *initCluster) gateLog(t *testing.T) string {
	text, err := os.ReadFile(c.witnessLog)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// expectOK sends a request, and returns an error unless the status is 200.
func expectOK(ctx context.Context, method, url, body string) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPost {
		req.Header.Set("Authorization", "Bearer "+adminKey)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if text := readAll(res.Body); res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s: %s", method, url, res.Status, text)
	}
	return nil
}
