// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/fleetedits"
)

var (
	editSequences = flag.Uint64("edit-sequences", 10, "how many sequences TestProduction_ApplyRandomEdits runs")
	editCount     = flag.Int("edits", 3, "how many random edits each of those sequences has")
)

const shortBake = " --bake 3s"

// expectWeights checks which directory under /srv the server of chat has loaded on these hosts.
func (s *site) expectWeights(weights string, hosts ...int) {
	s.t.Helper()
	for _, host := range hosts {
		s.expect(
			host,
			`tr '\0' '\n' </proc/$(pgrep -f '^/opt/fakeengine.* chat ')/environ`,
			0,
			"WEIGHTS=/srv/"+weights+"\n",
		)
	}
}

// longStreams adds two clients whose responses outlast a group's drain time.
func (l *fleetLoad) longStreams() {
	for _, name := range []string{"long 1", "long 2"} {
		l.start(name, func(key string, n int64) error {
			text, err := l.post(key, "/v1/chat/completions", fmt.Sprintf(
				`{"model": "chat", "stream": true, "max_tokens": 2000, `+
					`"messages": [{"role": "user", "content": "%s %d"}]}`,
				name,
				n,
			))
			if err == nil && (!strings.Contains(text, "data: [DONE]") || strings.Contains(text, `"error"`)) {
				err = fmt.Errorf("the stream is not whole: %s", text[max(0, len(text)-500):])
			}
			return err
		})
	}
}

// TestProduction_ApplyVersions changes the version with one edit and one apply, under load.
func TestProduction_ApplyVersions(t *testing.T) {
	for name, weights := range map[string]string{"path": "v1", "placeholder": "{version}"} {
		t.Run(name, func(t *testing.T) {
			const op = operatorHost
			s := newApplySite(t, *packageFile, 1, 2, witnessHost)
			for _, host := range []int{1, 2} {
				s.on(host, "for v in v1 v2 broken; do mkdir /srv/$v; echo $v >/srv/$v/model.safetensors; done")
			}
			s.edit(`s|/opt/vllm serve /srv,|"/opt/vllm serve /srv/` + weights + `", version: "m:v1",|`)
			s.converge("")
			load := s.chatLoad()
			load.longStreams()

			s.edit("s/v1/v2/g")
			s.converge(shortBake, "roll out m:v2 in place of m:v1", "1/2", "2/2")
			s.expectWeights("v2", 1, 2)

			s.edit("s/v2/broken/g")
			failed := s.try(op, applyNow+shortBake)
			t.Log(failed)
			if failed.code != 1 || !strings.Contains(failed.stdout, "the model is back on m:v2") {
				t.Fatal("want the previous version")
			}
			// An install prints the server's output. A rollout's reason is replicated, so it has none.
			if name == "path" && strings.Count(failed.stdout, "bad weights") != 1 {
				t.Fatal("want the server's error once")
			}
			if !strings.Contains(failed.stdout, "see 'hactl logs chat'") {
				t.Fatal("want the command that shows the server's output")
			}
			s.expect(op, "hactl logs chat", 0, "bad weights")
			s.expectWeights("v2", 1, 2)
			s.expect(op, "hactl status", 0, "has the version m:v2, but fleet.yaml says m:broken")

			s.edit("s/broken/v1/g")
			s.converge(shortBake, "roll out m:v1 in place of m:v2")
			s.expectWeights("v1", 1, 2)
			load.stop()
		})
	}
}

// TestProduction_ApplyDayTwo runs restart, logs and reset, with ports that only ssh reaches.
func TestProduction_ApplyDayTwo(t *testing.T) {
	const op, server = operatorHost, "pgrep -f ^/opt/fakeengine"
	s := newApplySite(t, "", 1, 2, witnessHost)
	s.on(op, "sudo ip rule add ipproto 6 dport 7001-7099 prohibit")
	s.converge(withPackage, "Its context is prod.")
	load := s.chatLoad()

	before := []string{s.on(1, server), s.on(2, server)}
	t.Log(s.on(op, "hactl restart chat"))
	if s.on(1, server) == before[0] || s.on(2, server) == before[1] {
		t.Error("a server has not restarted")
	}
	s.expect(op, "hactl logs chat", 0, "10.0.0.1-chat-1: ", "10.0.0.2-chat-1: ", "loading /srv")
	s.expect(op, "hactl logs chit", 1, `no model, host or server "chit"`)
	s.on(op, "hactl switchover chat")

	s.on(2, "echo 'no_such_key: 1' >>/etc/hanode/hanode.yaml")
	s.await(op, "hactl status", "10.0.0.2: it would not start again")
	s.converge("")
	load.proceed()
	load.stop()

	s.expect(op, "hactl reset --dir prod </dev/null", 2, "all sessions", "--yes")
	s.on(op, "hactl reset --dir prod --yes")
	for _, host := range s.hosts {
		s.on(
			host,
			"! pgrep 'hanode|keepalived|fakeengine' && "+
				"! ls -d /usr/bin/hanode /etc/hanode /var/lib/hanode* 2>/dev/null | grep .",
		)
	}
	s.converge(withPackage, "first install")
}

// TestProduction_ApplyRandomEdits is TestRandomEdits of package apply on real hosts. Each sequence
// begins with the fleet that the last one has left.
func TestProduction_ApplyRandomEdits(t *testing.T) {
	const op = operatorHost
	s := newApplySite(t, *packageFile, 1, 2, witnessHost, 4)
	for _, host := range append([]int{op}, s.hosts...) {
		s.on(host, "echo 10.0.0.3 witness | sudo tee -a /etc/hosts; sudo mkdir /srv/v{0..9} /srv/broken")
	}
	for seed := range *editSequences {
		for _, edit := range fleetedits.Sequence(seed, *editCount) {
			s.on(op, "cat >prod/fleet.yaml <<'EOF'\n"+edit.File()+"EOF")
			// A timeout of 0 is none.
			r := s.try(op, fmt.Sprintf("timeout -s INT %.3f %s --bake 1s </dev/null", 20*edit.Interrupt, applyNow))
			t.Logf("seed %d, %+v: %v", seed, edit, r)
			switch {
			case r.code == 0 && edit.Wrong:
				t.Fatal("a wrong file was applied")
			case r.code == 0:
				s.expectWeights(edit.Weights, edit.Hosts...)
				s.expect(op, applyDry, 0)
			case !edit.Wrong && edit.Interrupt == 0:
				t.Fatal("a correct file did not converge")
			}
			s.on(op, `curl -fsS -m 60 --cacert prod/ca.pem -H "Authorization: Bearer $(cat prod/client-key)" `+
				`--json '{"model": "chat", "prompt": "Hi", "max_tokens": 2}' https://10.0.0.3:8443/v1/completions`)
		}
	}
}
