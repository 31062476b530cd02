// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestProduction_Address moves the virtual address in each way under running streams. Its clients
// never retry and, like the OpenAI Python SDK, send no TCP keep-alives.
func TestProduction_Address(t *testing.T) {
	const op, virtual, beside = operatorHost, "https://10.0.0.100:8443", "http://127.0.0.1:7080"
	s := newSite(t, *packageFile, []int{1, 2, witnessHost}, enginePath+":/opt/fakeengine")
	s.on(
		op,
		`hactl init --hosts 10.0.0.1,10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.100 --dir prod --preset vllm --allow-exposed-server \
		-- /opt/fakeengine -http 127.0.0.1:8000 -tokens-per-second 5`,
	)
	for _, host := range s.hosts {
		s.on(op, installCommand(host, ""))
	}
	s.awaitHealthy()
	s.await(witnessHost, "ip address", "10.0.0.100")
	s.expect(1, "grep CapEff /proc/$("+serverPID+")/status", 0, "0000000000800000") // CAP_SYS_NICE alone
	s.expect(1, "systemctl show -p CPUWeight keepalived", 0, s.on(1, "systemctl show -p CPUWeight hanode"))
	s.on(op,
		"sudo install -D -o hanode -m 600 -t /etc/hanode-gate prod/app-gate/*; sudo systemctl enable --now hanode-gate")

	// The next request follows at once, while the address moves.
	ended := s.startStreams("restart", virtual, 5, 1)
	s.on(witnessHost, "systemctl restart hanode")
	s.expectWhole(<-ended, 2)
	s.returnAddress()
	s.await(witnessHost, "ip address", "10.0.0.100")

	// The same for a stream that began before a reload.
	ended = s.startStreams("reboot", virtual, 25, 1)
	s.on(witnessHost, "systemctl reload hanode")
	s.reboot(witnessHost)
	s.expectWhole(<-ended, 2)

	// The witness is back, and would take the address after about 10 s.
	s.awaitHealthy()
	s.expectWhole(<-s.startStreams("return", virtual, 20), 1)

	for _, host := range []int{1, 2} {
		if !strings.Contains(s.on(host, "ip address"), "10.0.0.100") {
			continue
		}
		cut, spared := s.startStreams("cut", virtual, 60), s.startStreams("spared", beside, 15)
		s.powerOff(host)
		began := time.Now()
		const receiveError = 56
		if r := <-cut; r.code != receiveError {
			t.Errorf("want a reset after the power cut: %v", r)
		}
		t.Logf("the client got its error %v after the power cut", time.Since(began).Round(100*time.Millisecond))
		s.expectWhole(<-spared, 1)
		return
	}
	t.Error("the address returned to the witness while it had clients")
}

// startStreams requests streams that take so many seconds, one after another. It returns when the
// first has begun.
func (s *site) startStreams(name, url string, seconds ...int) <-chan result {
	script := "set -o pipefail"
	for _, n := range seconds {
		script += fmt.Sprintf(` && curl -sSNf --http1.1 --no-keepalive -m 90 --cacert prod/ca.pem -H "Authorization: `+
			`Bearer $(cat prod/client-key)" `+
			`--json '{"model": "fake-1b", "prompt": "Hi", "stream": true, "max_tokens": `+
			`%d}' %s/v1/completions | tee %s | tail -n 2`,
			5*n, url, name)
	}
	ended := make(chan result, 1)
	go func() { ended <- s.try(operatorHost, script) }()
	s.await(operatorHost, "cat "+name, "data:")
	return ended
}

func (s *site) expectWhole(r result, streams int) {
	s.t.Helper()
	if r.code != 0 || strings.Count(r.stdout, "[DONE]") != streams {
		s.t.Fatalf("want %d whole streams: %v", streams, r)
	}
}
