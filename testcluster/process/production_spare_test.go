// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

// slowLlamaServer gives a tiny model the load time of a small real one.
const slowLlamaServer = `#!/bin/sh
sleep 8
exec /opt/llama.cpp/bin/llama-server "$@"
`

const fleetWithSpare = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
models:
  chat:
    preset: llamacpp
    command: /opt/llama-server --model /srv/model.gguf --metrics --threads 1 --batch-size 512
    hosts: [10.0.0.2]
    spares: {10.0.0.1: [0]}
`

// TestProduction_SpareCoversApply changes the command of a model's only llama-server, first to one
// that fails, while clients without retries stream through an application gate.
func TestProduction_SpareCoversApply(t *testing.T) {
	const op = operatorHost
	model := filepath.Join(t.TempDir(), "model.gguf")
	if err := cmp.Or(os.WriteFile(model, gguf.Tiny(1), 0o644), os.Chmod(model, 0o644)); err != nil {
		t.Fatal(err)
	}
	s := newSite(t, *packageFile, []int{1, 2, witnessHost},
		prefixOf(t, *llamaServerPath)+":/opt/llama.cpp", model+":/srv/model.gguf")
	for _, host := range []int{1, 2} {
		s.on(host, "cat >/opt/llama-server <<'EOF'\n"+slowLlamaServer+"EOF\nchmod 755 /opt/llama-server")
	}
	s.on(op, "mkdir prod; cat >prod/fleet.yaml <<'EOF'\n"+fleetWithSpare+"EOF")
	s.converge("")
	s.on(op, "sudo systemd-run --uid op hanode gate /home/op/prod/app-gate")
	s.await(op, `curl -s -H "Authorization: Bearer $(cat prod/client-key)" http://127.0.0.1:7080/v1/models`, "chat")
	s.await(op, "hactl status", "standing by")

	pid := s.pid(op)
	transport := &http.Transport{DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
		return inNetworkOf(pid, net.Dial, address)
	}}
	defer transport.CloseIdleConnections()
	gate := streamGate{
		client: &http.Client{Transport: transport},
		url:    "http://127.0.0.1:7080",
		key:    s.on(op, "cat prod/client-key"),
	}
	load := gate.stream(t, "chat", 2, 100)
	load.await(t, 4)

	s.edit("s/--metrics/& --no-such-flag/")
	s.expect(op, applyNow, 1, "starting the spare", "the previous configuration is running")
	s.await(op, "hactl status", "standing by")

	s.edit("s/ --no-such-flag//; s/size 512/size 256/")
	s.converge("", "starting the spare")
	s.on(2, "pgrep -f 'bin/llama-server.*--batch-size 25[6]'")
	s.await(op, "hactl status", "standing by")
	load.await(t, 4)
	load.finish(t)
	t.Logf("%d streams, %d failed; the longest pause was %v", load.complete, len(load.failures), load.pause)
	if load.pause > 2*time.Second {
		t.Error("want no pause of more than 2 s")
	}
}
