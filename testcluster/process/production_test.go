// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

var production = flag.Bool("production", false, "run TestProduction, which needs root, keepalived, -llama-server and -nodejs")

// TestProduction runs the sh blocks of docs/production.md, and then loses a GPU host and the witness.
func TestProduction(t *testing.T) {
	if !*production {
		t.Skip("use make test-production")
	}
	page, err := os.ReadFile("../../docs/production.md")
	if err != nil {
		t.Fatal(err)
	}
	var blocks []string
	commands := 0
	for _, m := range shellBlock.FindAllStringSubmatch(string(page), -1) {
		blocks = append(blocks, m[1])
		commands += strings.Count(m[1], "\n") - strings.Count(m[1], "\\\n") + strings.Count(m[1], "&&") - strings.Count(m[1], "scp ")
	}
	if t.Logf("%d commands, apart from copying files", commands); commands > 8 || len(blocks) != 4 {
		t.Fatalf("want at most 8 commands, in 4 blocks: %q", blocks)
	}
	configure, install, drill, connect := blocks[0], blocks[1], blocks[2], blocks[3]

	const witness, spare = "10.0.0.3", "10.0.0.4"
	site := newNamespaceSite(t)
	var stalled atomic.Pointer[string]
	for _, address := range []string{"10.0.0.1", "10.0.0.2", witness, spare} {
		site.boot(address)
		site.relay(address, &stalled)
	}
	printed := site.ok(configure)
	for line := range strings.Lines(install + drill) {
		if !strings.Contains(printed, line) {
			t.Errorf("init did not print %q:\n%s", line, printed)
		}
	}
	if r := site.run("scp -r prod/10.0.0.1 10.0.0.2: && ssh 10.0.0.2 hanode install 10.0.0.1"); !strings.Contains(r.stderr, "not an address of this host") {
		t.Fatalf("another host's directory: %v", r)
	}
	t.Log(site.ok(install))
	site.await("ssh 10.0.0.1 'cd /etc/systemd/system/hanode.service.d; test -s gpu.conf; cat install.conf'", `ReadWritePaths="-/mnt/backups/prod"`)
	const showAddresses = "ssh " + witness + " ip address"
	site.await("hactl status", "1 of 1 eligible")
	site.await(showAddresses, "10.0.0.100")
	if log := site.ok("ssh " + witness + " grep -v ^time= /run/journal"); strings.Contains(log, "Line ") || strings.Contains(log, "SECURITY") {
		t.Errorf("keepalived objects to its configuration:\n%s", log)
	}
	site.await("hactl backup verify --backup-identity-file prod/backup-identity", ".age: ok")
	curl := connect + `curl -s -m 1 --cacert prod/ca.pem -o /dev/null -w '%{http_code}' $OPENAI_BASE_URL/`
	const withKey = ` -H "Authorization: Bearer $OPENAI_API_KEY"`
	site.await(curl+"models", "401")
	site.await(curl+"../slots"+withKey, "403")
	report := site.ok(strings.Replace(drill, " drill ", " drill --yes ", 1))
	if t.Log(report); !strings.Contains(report, "stream:   survived") {
		t.Error("the drill did not test a stream")
	}

	script, err := filepath.Abs("../clients/tool_call.js")
	if err != nil {
		t.Fatal(err)
	}
	client := start(t, site.shell(fmt.Sprintf("%sexec %q --no-warnings %q", connect, *nodejsPath, script)))
	eventually(t, "half a tool call", func() error {
		if stalled.Load() == nil {
			return errors.New(client.Tail())
		}
		return nil
	})
	lost, began := *stalled.Load(), time.Now()
	site.powerOff(lost)
	var want []string
	for i := range 24 {
		want = append(want, fmt.Sprint([]string{"intro", "arg"}[i/12], i%12+1))
	}
	if ended(t, client) != 0 || !strings.EqualFold(strings.Join(strings.Fields(client.Tail()), " "), strings.Join(want, " ")) {
		t.Fatalf("the tool call did not survive: %s", client.Tail())
	}
	t.Logf("the tool call was complete %v after its host was killed", time.Since(began).Round(time.Millisecond))

	site.await("hactl status", "2 of 3 reachable")
	for line := range strings.Lines(site.ok("hactl init --dir prod --hosts " + spare + " --replace " + lost)) {
		if strings.HasPrefix(line, "  ") && !strings.Contains(line, " drill ") {
			site.ok(strings.Replace(line, " remove ", " remove --yes ", 1))
		}
	}
	site.await("hactl status", "1 of 1 eligible")
	site.await("hactl status", "3 of 3 reachable")

	const reinstall = "scp -r prod/10.0.0.3 10.0.0.3: && ssh 10.0.0.3 hanode install 10.0.0.3"
	site.ok("hactl cert issue 10.0.0.3 --role node --host 10.0.0.100 --dir prod && mv prod/10.0.0.3.* prod/10.0.0.3/")
	if r := site.run(reinstall); !strings.Contains(r.stderr, "10.0.0.3.key exists and differs") {
		t.Fatalf("a renewed certificate without --force: %v", r)
	}
	site.ok(reinstall + " --force")
	if !strings.Contains(site.ok(showAddresses), "10.0.0.100") {
		t.Error("a reload moved the address")
	}

	measure := func(what, script, want string) {
		began := time.Now()
		site.await(script, want)
		t.Logf("%s after %v", what, time.Since(began).Round(100*time.Millisecond))
	}
	site.ok("ssh " + witness + " 'kill -9 $(</run/hanode.pid)'")
	measure("without the witness's node, the address served", curl+"models"+withKey, "200")
	site.ok("ssh " + witness + " systemctl restart hanode")
	measure("the address returned", showAddresses, "10.0.0.100")
	const blockPeers = " to 10.0.0.0/29 ipproto 6 prohibit" // TCP, but not VRRP
	site.ok("ssh " + witness + " ip rule add" + blockPeers)
	measure("with the witness cut off from the other nodes, the address served", curl+"models"+withKey, "200")
	site.ok("ssh " + witness + " ip rule delete" + blockPeers)
	site.await(showAddresses, "10.0.0.100")
	site.powerOff(witness)
	measure("without the witness's host, the address served", curl+"models"+withKey, "200")
}
