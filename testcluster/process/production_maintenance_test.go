// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
)

// maintainedServer is pacedServer, but slow while /opt/on-cpu exists.
const maintainedServer = `#!/bin/bash
while [ $# -gt 0 ]; do case $1 in --port) port=$2;; --served-model-name) name=$2;; esac; shift; done
pace='-tokens-per-second 100 -prefill-per-token 0s'
[ ! -e /opt/on-cpu ] || pace='-tokens-per-second 2 -prefill-per-token 200ms'
exec /opt/fakeengine -dialect vllm -models "$name" -http 127.0.0.1:$port -control 127.0.0.1:$((port + 2000)) \
  -load-time 0s $pace
`

// maintainedDriver stands in for nvidia-smi. The file /opt/driver makes it fail or hang.
const maintainedDriver = `#!/bin/sh
case $(cat /opt/driver 2>/dev/null) in
mismatch) echo "Failed to initialize NVML: Driver/library version mismatch"; exit 18;;
hang) exec sleep 1000;;
esac
`

const maintainedFleet = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
keys: {default: [client-key]}
models:
  chat: {preset: vllm, command: /opt/vllm serve /srv, gpus: [0], env: {ROUND: "0"}}
  code: {preset: vllm, command: /opt/vllm serve /srv, gpus: [1], hosts: [10.0.0.1], spares: {10.0.0.2: [1]}}
`

// newMaintainedSite has a fleet with a spare, and the application gate's service on the operator's machine.
func newMaintainedSite(t *testing.T) *site {
	s := newApplySite(t, *packageFile, 1, 2, witnessHost)
	for _, host := range s.hosts {
		s.on(host, "cat >/opt/vllm <<'EOF'\n"+maintainedServer+"EOF")
		s.on(host, "cat >/usr/bin/nvidia-smi <<'EOF'\n"+maintainedDriver+"EOF\nchmod 755 /usr/bin/nvidia-smi")
	}
	s.on(operatorHost, "cat >prod/fleet.yaml <<'EOF'\n"+maintainedFleet+"EOF")
	s.converge("")
	s.on(operatorHost,
		"sudo install -D -o hanode -m 600 -t /etc/hanode-gate prod/app-gate/*; sudo systemctl enable --now hanode-gate")
	return s
}

// appLoad sends short streams and streams of 20 s through the application gate, without retries.
func (s *site) appLoad() *fleetLoad {
	load := s.newFleetLoad()
	pid := s.pid(operatorHost)
	stream := func(model string, tokens int, keepAlive bool) func(key string, n int64) error {
		client := &http.Client{Timeout: patience, Transport: &http.Transport{
			DisableKeepAlives: !keepAlive,
			DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
				return inNetworkOf(pid, net.Dial, address)
			},
		}}
		s.t.Cleanup(client.CloseIdleConnections)
		return func(key string, n int64) error {
			body := fmt.Sprintf(`{"model": %q, "stream": true, "max_tokens": %d, `+
				`"messages": [{"role": "user", "content": "Story %d"}]}`, model, tokens, n)
			return wholeStream(s.t.Context(), client, key, body, tokens)
		}
	}
	load.start("short chat", stream("chat", 20, false))
	load.start("short chat on one connection", stream("chat", 20, true))
	load.start("short code", stream("code", 20, true))
	load.proceed()

	// proceed does not wait for these.
	for name, model := range map[string]string{"long chat 1": "chat", "long chat 2": "chat", "long code": "code"} {
		load.start(name, stream(model, 2000, true))
		delete(load.counts, name)
	}
	return load
}

func wholeStream(ctx context.Context, client *http.Client, key, body string, tokens int) error {
	const url = "http://127.0.0.1:7080/v1/chat/completions"
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	req.Header = http.Header{"Authorization": {"Bearer " + key}, "Content-Type": {"application/json"}}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	text := string(data)
	got := len(streamedWord.FindAllString(text, -1))
	if err != nil || got != tokens || !strings.Contains(text, "data: [DONE]") || strings.Contains(text, `"error"`) {
		return fmt.Errorf("%s, %w, %d of %d tokens: %s", resp.Status, err, got, tokens, text[max(0, len(text)-400):])
	}
	return nil
}

// serverProcesses returns the PIDs of a host's model servers.
func (s *site) serverProcesses(host int) string {
	return s.on(host, "pgrep -f ^/opt/fakeengine || true")
}

func TestProduction_MaintenanceGateUpgrades(t *testing.T) {
	s := newMaintainedSite(t)
	load := s.appLoad()
	const serving = "sudo journalctl -q -o cat -u hanode-gate | grep -c 'the gate is listening'"
	ways := []string{
		"dpkg -i /srv/hastate.deb",
		"sudo systemctl restart hanode-gate",
		"sudo systemctl reload hanode-gate",
	}
	for upgrade := range 20 {
		s.on(operatorHost, ways[upgrade%len(ways)])
		s.await(operatorHost, serving+" | sed 's/.*/<&>/'", fmt.Sprintf("<%d>", upgrade+2))
		load.proceed()
	}

	// A broken bundle is refused, and the gate keeps serving.
	s.expect(operatorHost, "echo 'no such key: 1' | sudo tee -a /etc/hanode-gate/gate.yaml; "+ways[2], 1)
	load.proceed()
	load.stop()

	// The previous processes have exited, and a stop leaves none.
	s.await(operatorHost, "echo processes $(pgrep -cx hanode)", "processes 2")
	s.on(operatorHost, "sudo systemctl stop hanode-gate; ! pgrep -x hanode && ! curl -s 127.0.0.1:7080")
}

func TestProduction_MaintenanceRollingReboot(t *testing.T) {
	const op = operatorHost
	s := newMaintainedSite(t)
	load := s.appLoad()

	// The command of the manual.
	page, err := os.ReadFile("../../docs/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	booted := map[int]int{}
	for _, host := range s.hosts {
		booted[host] = s.pid(host)
	}
	_, flags, _ := strings.Cut(string(page), "```sh\nhactl host reboot")
	flags, _, _ = strings.Cut(flags, "\n")
	t.Log(s.on(op, "hactl host reboot --yes --run true"+flags))
	for _, host := range s.hosts {
		if s.pid(host) == booted[host] {
			t.Fatalf("host %d has not rebooted", host)
		}
	}
	s.on(op, "hactl status --wait 2m")
	load.proceed()

	// The mark survives a reboot and an apply.
	s.expect(op, "hactl host drain 10.0.0.1", 0, "starting the spare")
	s.expect(op, "hactl host drain 10.0.0.2", 1, "the quorum needs it while 10.0.0.1 is drained")
	s.reboot(1)
	s.edit(`s/^keys: {/&team: [client-key-team], /`)
	s.converge("", "10.0.0.1 is drained")
	s.expect(op, "hactl status --wait 1m", 0, "host 10.0.0.1: drained by")
	if left := s.serverProcesses(1); left != "" {
		t.Errorf("the drained host runs the servers %s", left)
	}

	// A server that returns slow keeps the host drained.
	s.on(1, "touch /opt/on-cpu")
	s.expect(op, "hactl host resume 10.0.0.1", 1, "before the drain: check that it uses its GPUs")
	s.on(1, "rm /opt/on-cpu; ! pgrep -f ^/opt/fakeengine")
	s.expect(op, "hactl host resume 10.0.0.1", 0, "a canary takes")
	s.on(op, "hactl status --wait 2m")
	load.proceed()
	load.stop()
}

func TestProduction_MaintenanceHostAway(t *testing.T) {
	const op = operatorHost
	s := newMaintainedSite(t)
	load := s.appLoad()
	s.on(op, "hactl host drain 10.0.0.2")
	s.powerOff(2)
	s.edit(`s/^keys: {/&team: [client-key-team], /`)
	s.expect(op, applyNow, 0, "10.0.0.2 is drained and was left out")
	load.key.Store(s.on(op, "cat prod/client-key-team"))
	load.proceed()

	s.must(s.run("boot", "2"))
	s.expect(op, "hactl host resume 10.0.0.2", 1, "has old files")
	s.on(op, "hactl host resume --force 10.0.0.2")
	for range 10 {
		load.proceed()
	}
	s.converge("")
	load.proceed()
	load.stop()

	// A server that returns with an old command gets no requests.
	s.powerOff(2)
	s.await(op, "hactl status", "host-unreachable")
	s.edit(`s/ROUND: "0"/ROUND: "1"/`)
	s.expect(op, applyNow+" --force", 1, "10.0.0.2 is unreachable")
	s.must(s.run("boot", "2"))
	s.await(op, "hactl status -o wide", "away during an apply that changed this server")
	if tokens := s.tokensOfBurst(2); tokens >= burstTokens {
		t.Errorf("the old server has generated %d tokens", tokens)
	}
	s.converge("")
	if tokens := s.tokensOfBurst(2); tokens < burstTokens {
		t.Errorf("after the apply, the server has generated only %d tokens", tokens)
	}
}

// burstTokens is the length of a response in tokensOfBurst. The canaries together are shorter.
const burstTokens = 200

// tokensOfBurst sends many requests at once, and returns how many tokens a host's server of chat has
// generated since its start.
func (s *site) tokensOfBurst(host int) int {
	s.on(operatorHost, fmt.Sprintf(`seq 16 | xargs -P 16 -I{} curl -fsS -o /dev/null 127.0.0.1:7080/v1/completions `+
		`-H "Authorization: Bearer $(cat prod/client-key)" `+
		`--json '{"model": "chat", "prompt": "{} stories", "max_tokens": %d}'`, burstTokens))
	count := s.on(host, `address=$(pgrep -af '^/opt/fakeengine.* chat' | sed -E 's/.* -http ([^ ]+).*/\1/')
		curl -fsS $address/metrics | awk '/^vllm:generation_tokens_total/ {printf "%d", $NF}'`)
	tokens, err := strconv.Atoi(count)
	if err != nil {
		s.t.Fatal(err)
	}
	return tokens
}

func TestProduction_MaintenanceCheck(t *testing.T) {
	const op = operatorHost
	s := newMaintainedSite(t)
	load := s.appLoad()
	for driver, cause := range map[string]string{
		"mismatch": "fails with exit status 18: Failed to initialize NVML: Driver/library version mismatch",
		"hang":     "has not finished within 30s",
	} {
		before := s.serverProcesses(1) + " " + s.on(2, "pgrep -f '^/opt/fakeengine.* chat'")
		for _, host := range []int{1, 2} {
			s.on(host, "echo "+driver+" >/opt/driver")
		}
		s.expect(op, "hactl restart chat", 1, "would not start again", cause)
		s.edit(`s/ROUND: "0"/ROUND: "1"/`)
		s.expect(op, applyNow, 1, "would not start again", cause)
		s.edit(`s/ROUND: "1"/ROUND: "0"/`)
		s.await(op, "hactl status", cause)
		s.on(2, "systemctl reload hanode@code-spare1") // in place of its next check
		s.await(op, "hactl status", "spare GPU 1: failed: its check (nvidia-smi) "+cause)
		t.Log(s.on(op, "hactl status"))
		if after := s.serverProcesses(1) + " " + s.on(2, "pgrep -f '^/opt/fakeengine.* chat'"); after != before {
			t.Errorf("the servers were %q, and are %q", before, after)
		}
		load.proceed()
	}

	s.on(1, "rm /opt/driver")
	s.on(2, "echo mismatch >/opt/driver")
	before := s.serverProcesses(2)
	s.on(op, "hactl restart chat --force")
	if s.serverProcesses(2) == before {
		t.Error("--force has not restarted the server")
	}
	load.proceed()
	load.stop()
}
