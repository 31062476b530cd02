// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// oneModel are the arguments of a node whose server has one model for life, $1 in the script that
// comes before its start. at has the addresses of its API, its control and its metrics.
func oneModel(at []string, script string) []string {
	return []string{
		"--instance-kind", "vllm", "--instance-target", "http://" + at[0], "--instance-address", at[0],
		"--instance-interval", "100ms",
		"--instance-version", "llama:v1", "--child-crashes", "2", "--child-stop-timeout", "2s", "--",
		"sh", "-c", script + `; exec "$0" -models "$@"`, enginePath, "{name}-{version}",
		"-dialect", "vllm", "-http", at[0], "-control", at[1], "-metrics", at[2],
	}
}

// serves looks whether the server at an address has a model.
func serves(address, model string) error {
	resp, err := http.Get("http://" + address + "/v1/models") //nolint:noctx // it answers at once
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err == nil && !strings.Contains(string(text), `"`+model+`"`) {
		err = fmt.Errorf("%s serves %s, not %s", address, text, model)
	}
	return err
}

// TestRollout_StartedAnew: a server that has one model for life, and shows no digest, is started
// anew with what its group wants by the node beside it: in a rollout, and when that node itself is
// started anew with its old flags.
func TestRollout_StartedAnew(t *testing.T) {
	t.Parallel()
	const broken = "exit" // a version with which the server ends at once
	api := map[string]string{}
	c := newCluster(t, options{nodeArgs: func(id string) []string {
		at := addresses(t, 3)
		api[id] = at[0]
		return oneModel(at, `[ "$1" != llama-`+broken+` ] || exit 3`)
	}})
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	for i, v := range []string{"v1", "v2", broken} {
		h.ok("model", "register", "llama:"+v, "--digest", fmt.Sprintf("sha256:%064d", i+1))
	}
	c.ready(3)
	h.ok("group", "set", "default", "--model", "llama:v1")
	c.serving(0)
	all := func(model string) {
		t.Helper()
		for _, h := range c.hosts {
			eventually(t, "the model of "+h.id, func() error { return serves(api[h.id], model) })
		}
	}
	all("llama-v1")
	h.ok("rollout", "start", "default", "llama:v2", "--watch")
	all("llama-v2")

	h.fails(1, []string{"rolled back", "exit code 3"}, "rollout", "start", "default", "llama:"+broken, "--watch")
	all("llama-v2")

	one := c.hosts[0]
	send(t, one.node, syscall.SIGTERM)
	if code := ended(t, one.node); code != 0 {
		t.Errorf("exit code %d", code)
	}
	if serves(api[one.id], "llama-v2") == nil {
		t.Error("its server is left")
	}
	c.startNode(one)
	eventually(t, "the model of a node that was started anew", func() error {
		if err := serves(api[one.id], "llama-v1"); err == nil {
			t.Fatal("it was started with what its flags say, not with what the group wants")
		}
		return serves(api[one.id], "llama-v2")
	})
	c.ready(3)
	if out := h.ok("rollout", "status"); strings.Count(out, "llama:v2") < 6 {
		t.Error(errors.New(out))
	}
}

// TestRollout_BackWhenNobodyServes: a version that has passed, and with which no server starts any
// more a day later, is taken back at once.
func TestRollout_BackWhenNobodyServes(t *testing.T) {
	t.Parallel()
	day, engines := filepath.Join(t.TempDir(), "later"), map[string]engine{}
	c := newCluster(t, options{nodeArgs: func(id string) []string {
		at := addresses(t, 3)
		engines[id] = engine{api: at[0], control: at[1]}
		return oneModel(at, `[ "$1" != llama-v2 ] || ! [ -e `+day+` ] || exit 3`)
	}})
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	for i, v := range []string{"v1", "v2"} {
		h.ok("model", "register", "llama:"+v, "--digest", fmt.Sprintf("sha256:%064d", i+1))
	}
	c.ready(3)
	h.ok("group", "set", "default", "--model", "llama:v1")
	c.serving(0)
	h.ok("rollout", "start", "default", "llama:v2", "--watch")
	_, epoch := c.serving(0)
	if err := os.WriteFile(day, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, e := range engines {
		if resp, err := post(within(t), "http://"+e.control+"/fault", object{"crash": true}); err == nil {
			_ = resp.Body.Close() // its last words
		}
	}
	eventually(t, "servers that are left alone", func() error {
		if out := h.ok("group", "show", "default", "-o", "json"); strings.Count(out, "INSTANCE_STATE_FAILED") != 3 {
			return errors.New(out)
		}
		return nil
	})
	h.ok("rollout", "rollback", "default")
	c.serving(epoch)
	for _, e := range engines {
		eventually(t, "the previous version", func() error { return serves(e.api, "llama-v1") })
	}
}
