// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

const fleetFile = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
vip: 10.0.0.100
models:
  chat:
    names: [story, gpt-*]
    preset: llamacpp
    command: /opt/llama.cpp/bin/llama-server --model /srv/model.gguf --metrics --threads 1
    gpus: [0, 1]
  embed:
    preset: llamacpp
    command: /opt/llama.cpp/bin/llama-server --model /srv/embed.gguf --embedding --metrics --threads 1
    gpus: [2]
`

// addedModel has another name than its server.
const addedModel = `  code:
    preset: llamacpp
    command: /opt/llama.cpp/bin/llama-server --model /srv/model.gguf --metrics --threads 1 --alias inner
`

// TestProduction_Fleet runs several real servers on each host from one file. While clients of each
// model run without retries, a host loses power, the file is changed, and the hosts are upgraded.
func TestProduction_Fleet(t *testing.T) {
	s := newSite(t, *packageFile, []int{1, 2, witnessHost}, fleetBinds(t)...)
	s.on(operatorHost, "mkdir prod; cat >prod/fleet.yaml <<'EOF'\n"+fleetFile+"EOF")
	s.applyFile(3)
	s.awaitServers(6, 9)
	s.await(witnessHost, "ip address", "10.0.0.100")
	load := s.newFleetLoad()
	load.chat("story", "gpt-5")
	load.embed("embed")
	load.proceed()

	s.powerOff(1)
	s.await(operatorHost, "hactl status", "2 of 3")
	s.await(operatorHost, "hactl status", "problem: host 10.0.0.1, with 3 of the 6 model servers,")
	load.proceed()
	s.must(s.run("boot", "1"))
	s.awaitServers(6, 9)

	// A restart of one server does not close its host's port.
	s.expect(operatorHost, `ssh 10.0.0.2 sudo systemctl restart hanode@chat-gpu0 & while kill -0 $! 2>/dev/null; do
		curl -sSf -o /dev/null --cacert prod/ca.pem -H "Authorization: Bearer $(cat prod/client-key)" https://10.0.0.2:8443/v1/models; sleep 0.1; done; wait $!`,
		0)
	s.awaitServers(6, 9)

	const kept = "pgrep -f 'llama-server.*--port 730[24]'"
	servers := s.on(2, kept)
	s.on(operatorHost, "cat >>prod/fleet.yaml <<'EOF'\n"+addedModel+"EOF")
	s.applyFile(3)
	s.awaitServers(8, 11)
	load.chat("code")
	load.proceed()

	s.on(operatorHost, `sed -i 's/gpus: \[0, 1\]/&\n    per_host: {10.0.0.2: {gpus: [0]}}/' prod/fleet.yaml`)
	s.applyFile(1)
	s.awaitServers(7, 10)
	s.expect(2, "echo left=$(find /etc /var/lib -name '*chat-gpu1*'; pgrep -f 'llama-server.*--port 730[3]').", 0,
		"left=.")
	load.proceed()

	s.rotateKey(load)
	for _, host := range s.hosts {
		s.expect(host, "dpkg --force-confold -i /srv/hastate.deb; hanode install --upgrade", 0, "all running nodes")
	}
	if after := s.on(2, kept); after != servers {
		t.Errorf("the servers that did not change were %q, and are %q", servers, after)
	}
	s.failedServerIsUndone()
	load.proceed()
	load.stop()

	s.expect(2, "hanode install --remove", 1, "one failure would lose quorum")
	s.expect(2, "hanode install --remove --force; systemctl is-active hanode keepalived || true", 0,
		"inactive\ninactive")
	s.awaitServers(4, 6)
	s.expect(
		1,
		"dpkg --purge hastate; echo left=$(find /etc -name 'hanode*'; ps -eo comm | grep -E 'hanode|llama').",
		0,
		"left=.",
	)
}

func fleetBinds(t *testing.T) []string {
	encoder := filepath.Join(t.TempDir(), "embed.gguf")
	if err := cmp.Or(os.WriteFile(encoder, gguf.Encoder(1), 0o644), os.Chmod(encoder, 0o644)); err != nil {
		t.Fatal(err)
	}
	return append(llamaCppOnHosts(t).binds, encoder+":/srv/embed.gguf")
}

// applyFile runs init, and the install commands that it prints.
func (s *site) applyFile(wantCommands int) {
	s.t.Helper()
	printed, commands := s.on(operatorHost, "hactl init --dir prod"), 0
	s.t.Log(printed)
	for line := range strings.Lines(printed) {
		if strings.HasPrefix(line, "  scp ") {
			commands++
			s.t.Log(s.on(operatorHost, line))
		}
	}
	if commands != wantCommands {
		s.t.Errorf("init printed %d commands, want %d", commands, wantCommands)
	}
}

// awaitServers waits until status has exactly these numbers of ready servers and of members.
func (s *site) awaitServers(ready, members int) {
	s.t.Helper()
	s.await(
		operatorHost,
		`hactl status; echo "ready=$(hactl status -o json |`+
			` grep -c '"INSTANCE_STATE_READY"') members=$(hactl member list -o json | grep -c MEMBER_ROLE_)."`,
		fmt.Sprintf("ready=%d members=%d.", ready, members),
	)
}

func (s *site) rotateKey(load *fleetLoad) {
	s.on(operatorHost, "echo 'keys: {default: [client-key, client-key-2]}' >>prod/fleet.yaml")
	s.applyFile(3)
	load.key.Store(s.on(operatorHost, "cat prod/client-key-2"))
	load.proceed()
	s.on(operatorHost, "sed -i 's/client-key, //' prod/fleet.yaml")
	s.applyFile(3)
	for _, gate := range []string{"10.0.0.100:8443", "10.0.0.1:8443", "10.0.0.2:8444"} {
		s.await(operatorHost, `curl -s -o /dev/null -w '%{http_code}' --cacert prod/ca.pem -H "Authorization: `+
			`Bearer $(cat prod/client-key)" https://`+
			gate+"/v1/models",
			"401")
	}
}

func (s *site) failedServerIsUndone() {
	before := s.on(1, hostFiles)
	s.on(operatorHost,
		`sed -i 's/^models:/&\n  bad: {preset: llamacpp, command: `+
			`\/opt\/llama.cpp\/bin\/llama-server --no-such-flag}/' prod/fleet.yaml; hactl init --dir prod`)
	s.expect(operatorHost, installCommand(1, "--force"), 1, "bad-1: the model server exited",
		"the previous configuration is running")
	if after := s.on(1, hostFiles); after != before {
		s.t.Errorf("a failed install changed the host from\n%s\nto\n%s", before, after)
	}
	s.awaitServers(7, 10)
}

// fleetLoad is clients that send one request after another to the virtual address. Any failure
// fails the test.
type fleetLoad struct {
	*site
	post    sitePost
	key     atomic.Value
	ctx     context.Context
	stop    func()
	running sync.WaitGroup
	counts  map[string]*atomic.Int64
}

func (s *site) newFleetLoad() *fleetLoad {
	ctx, cancel := context.WithCancel(s.t.Context())
	l := &fleetLoad{site: s, post: s.newPost(), ctx: ctx, counts: map[string]*atomic.Int64{}}
	l.key.Store(s.on(operatorHost, "cat prod/client-key"))
	l.stop = func() {
		cancel()
		l.running.Wait()
	}
	s.t.Cleanup(l.stop)
	return l
}

func (l *fleetLoad) start(model string, request func(key string, n int64) error) {
	count := &atomic.Int64{}
	l.counts[model] = count
	l.running.Go(func() {
		failed := 0
		for l.ctx.Err() == nil && failed < 10 {
			if err := request(l.key.Load().(string), count.Add(1)); err != nil && l.t.Context().Err() == nil {
				failed++
				l.t.Errorf("%s: %v", model, err)
			}
		}
		l.t.Logf("%s: %d requests, %d failed", model, count.Load(), failed)
	})
}

func (l *fleetLoad) chat(models ...string) {
	for _, model := range models {
		l.start(model, func(key string, n int64) error { return l.post.story(key, model, int(n)) })
	}
}

func (l *fleetLoad) embed(model string) {
	l.start(model, func(key string, n int64) error {
		text, err := l.post(key, "/v1/embeddings", fmt.Sprintf(`{"model": %q, "input": "text %d"}`, model, n))
		if err == nil && !strings.Contains(text, `"embedding":[`) {
			err = fmt.Errorf("no embedding: %s", text)
		}
		return err
	})
}

// proceed waits until each client has begun and finished several requests.
func (l *fleetLoad) proceed() {
	l.t.Helper()
	for model, count := range l.counts {
		goal := count.Load() + 5
		eventually(l.t, "requests for "+model, func() error {
			if count.Load() < goal {
				return os.ErrDeadlineExceeded
			}
			return nil
		})
	}
}
