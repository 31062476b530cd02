// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

// httpAPICluster starts what docs/http-api.md assumes: three nodes with TLS, gates and model
// servers.
const httpAPICluster = `
{
  hactl cert init --dir certs
  hactl cert issue chat --role app --dir certs
  hactl cert issue ops --role operator --dir certs
  for n in 1 2 3; do
    hactl cert issue n$n --role node --host 127.0.0.1 --dir certs
    hanode run --node-id n$n --data-dir data$n --bootstrap-expect 3 --join 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 \
      --tls-ca certs/ca.pem --tls-cert certs/n$n.pem --tls-key certs/n$n.key \
      --listen 127.0.0.1:700$n --http-listen 127.0.0.1:710$n --api-listen 127.0.0.1:720$n --gate-listen 127.0.0.1:808$n \
      --instance-kind vllm --instance-target http://127.0.0.1:800$n \
      -- fakeengine -http 127.0.0.1:800$n -control 127.0.0.1:809$n >n$n.log 2>&1 &
  done
  until curl -sf 127.0.0.1:7101/primary || curl -sf 127.0.0.1:7102/primary || curl -sf 127.0.0.1:7103/primary; do sleep 0.1; done
  for n in 1 2 3; do
    until curl -sf 127.0.0.1:710$n/primary || curl -sf 127.0.0.1:710$n/standby; do sleep 0.1; done
    until curl -s --cacert certs/ca.pem --cert certs/chat.pem --key certs/chat.key https://127.0.0.1:7201/v1/groups/default/primary |
      grep ":808$n\""; do sleep 0.1; done
  done
} >setup.log 2>&1
`

// TestHTTPAPIWithCurl runs the sh blocks of docs/http-api.md and checks each response.
func TestHTTPAPIWithCurl(t *testing.T) {
	t.Parallel()
	program(t, "curl", "apt install curl")
	script := "cd '" + memdir.New(t) + "'" + httpAPICluster
	for _, block := range shellBlock.FindAllStringSubmatch(manualSection(t, "http-api.md", "JSON over HTTP"), -1) {
		script += block[1]
	}
	script += `curl -fsS --retry 5 "$(grep -oP '"gates": *\["\K[^"]+' primary.json)/v1/models"
kill $(jobs -p); wait`
	// The page uses fixed ports, so the test has a loopback address of its own.
	host := fmt.Sprintf("127.%d.%d.100", 1+os.Getpid()/256%254, os.Getpid()%256)
	out := runScript(t, strings.ReplaceAll(script, "127.0.0.1", host), "-eu",
		"PATH="+filepath.Dir(hanodePath)+":"+os.Getenv("PATH"))

	var responses []gjson.Result
	decoder := json.NewDecoder(strings.NewReader(out))
	for {
		var response json.RawMessage
		if decoder.Decode(&response) != nil {
			break
		}
		responses = append(responses, gjson.ParseBytes(response))
	}
	if len(responses) < 7 {
		t.Fatalf("%d responses, want at least 7:\n%s", len(responses), out)
	}
	primary, written, refused, moved := responses[0], responses[1], responses[2], responses[3]
	watched, fenced, models := responses[len(responses)-3], responses[len(responses)-2], responses[len(responses)-1]
	old, epoch := primary.Get("primary.node_id").String(), primary.Get("primary.epoch").Int()
	for want, ok := range map[string]bool{
		"the primary's gate first": strings.HasSuffix(primary.Get("gates.0").String(),
			"://"+host+":808"+strings.TrimPrefix(old, "n")),
		"a gate that serves":        models.Get("data.0.id").Exists(),
		"a stored session":          written.Get("revision").Int() > 0,
		"a refusal naming the role": refused.Get("details.0.needed_roles.0").String() == "operator",
		"a failover":                moved.Get("transition").Exists(),
		"a new primary in the watch": watched.Get("result.primary.epoch").Int() > epoch &&
			watched.Get("result.group.holder").String() != old,
		"the old epoch fenced off": fenced.Get("reason").String() == "FENCED" &&
			fenced.Get("details.0.newest_epoch").Int() > epoch,
	} {
		if !ok {
			t.Errorf("want %s", want)
		}
	}
	if t.Failed() {
		t.Log(out)
	}
}
