// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// productionPage has the sh blocks of docs/production.md that lead to a fleet with one address.
type productionPage struct{ configure, install, drill, connect string }

func readProductionPage(t *testing.T) productionPage {
	var blocks []string
	commands := 0
	sections := manualSection(t, "production.md", "Install") + manualSection(t, "production.md", "One address")
	for _, m := range shellBlock.FindAllStringSubmatch(sections, -1) {
		blocks = append(blocks, m[1])
		commands += strings.Count(m[1], "\n") - strings.Count(m[1], "\\\n") + strings.Count(m[1], "&&")
	}
	if commands > 4 || len(blocks) != 4 {
		t.Fatalf("want at most 4 commands, in 4 blocks: %q", blocks)
	}
	return productionPage{
		install:   strings.Replace(blocks[0], " apply ", " apply --yes ", 1),
		configure: blocks[1],
		drill:     strings.Replace(blocks[2], " drill ", " drill --yes ", 1),
		connect:   blocks[3],
	}
}

// TestProduction_Page runs the page word for word, and then loses a GPU host and the witness.
func TestProduction_Page(t *testing.T) {
	if *nodejsPath == "" {
		t.Skip("it needs the OpenAI SDK: use make test-production")
	}
	clients, err := filepath.Abs("../clients")
	node, nodeErr := filepath.EvalSymlinks(*nodejsPath)
	if err != nil || nodeErr != nil {
		t.Fatal(err, nodeErr)
	}
	const op, spare = operatorHost, 4
	page := readProductionPage(t)
	s := newSite(t, *packageFile, []int{1, 2, witnessHost, spare},
		append(llamaCppOnHosts(t).binds, clients+":/opt/clients", filepath.Dir(filepath.Dir(node))+":/opt/node")...)
	var stalled atomic.Int32
	for _, host := range []int{1, 2, spare} {
		s.relay(host, &stalled)
	}
	printed := s.on(op, page.configure) + "\n"
	if line := strings.Replace(page.drill, " --yes", "", 1); !strings.Contains(printed, line) {
		t.Errorf("init did not print %q:\n%s", line, printed)
	}
	s.expect(op, "scp -r prod/10.0.0.1 10.0.0.2: && ssh 10.0.0.2 sudo hanode install 10.0.0.1", 1,
		"not an address of this host")
	t.Log(s.on(op, page.install))
	s.awaitHealthy()
	s.await(witnessHost, "ip address", "10.0.0.100")
	log := s.on(witnessHost, "journalctl -u keepalived")
	if strings.Contains(log, "Line ") || strings.Contains(log, "SECURITY") {
		t.Errorf("keepalived objects to its configuration:\n%s", log)
	}
	s.await(op, "hactl backup verify --backup-identity-file prod/backup-identity", ".age: ok")
	curl := page.connect + `curl -s -m 1 --cacert prod/ca.pem -o /dev/null -w '%{http_code}' $OPENAI_BASE_URL/`
	s.await(op, curl+"models", "401")
	s.await(op, curl+"../slots"+withClientKey, "403")
	s.expect(op, page.drill, 0, "stream:   survived")
	s.awaitHealthy()

	client := make(chan result, 1)
	go func() { client <- s.try(op, page.connect+"/opt/node/bin/node --no-warnings /opt/clients/tool_call.js") }()
	eventually(t, "half a tool call", func() error {
		if stalled.Load() == 0 {
			return os.ErrNotExist
		}
		return nil
	})
	lost := int(stalled.Load())
	s.powerOff(lost)
	var want []string
	for i := range 24 {
		want = append(want, fmt.Sprint([]string{"intro", "arg"}[i/12], i%12+1))
	}
	r := <-client
	if r.code != 0 || !strings.EqualFold(strings.Join(strings.Fields(r.stdout), " "), strings.Join(want, " ")) {
		t.Fatalf("the tool call did not survive: %v", r)
	}

	s.await(op, "hactl status", "2 of 3 reachable")
	for line := range strings.Lines(s.on(op,
		fmt.Sprintf("hactl init --dir prod --hosts 10.0.0.%d --replace 10.0.0.%d", spare, lost))) {
		if strings.HasPrefix(line, "  ") && !strings.Contains(line, " drill ") {
			s.on(op, strings.Replace(line, " remove ", " remove --yes ", 1))
		}
	}
	s.awaitHealthy()

	s.on(op, "hactl cert issue 10.0.0.3 --role node --host 10.0.0.100 --dir prod && mv prod/10.0.0.3.* prod/10.0.0.3/")
	s.expect(op, installCommand(witnessHost, ""), 1, "10.0.0.3.key exists and differs")
	s.on(op, installCommand(witnessHost, "--force"))
	s.expect(witnessHost, "ip address", 0, "10.0.0.100")
	s.loseTheWitness(curl + "models" + withClientKey)
}

const withClientKey = ` -H "Authorization: Bearer $OPENAI_API_KEY"`

// loseTheWitness checks that the address moves. request prints the status of a request to it.
func (s *site) loseTheWitness(request string) {
	measure := func(what string, host int, script, want string) {
		began := time.Now()
		s.await(host, script, want)
		s.t.Logf("%s after %v", what, time.Since(began).Round(100*time.Millisecond))
	}
	s.on(witnessHost, "systemctl stop hanode")
	measure("without the witness's node, the address served", operatorHost, request, "200")
	s.on(witnessHost, "systemctl start hanode")
	s.returnAddress()
	measure("the address returned", witnessHost, "ip address", "10.0.0.100")
	const blockPeers = " to 10.0.0.0/29 ipproto 6 prohibit" // TCP, but not VRRP
	s.on(witnessHost, "ip rule add"+blockPeers)
	measure("with the witness cut off from the other nodes, the address served", operatorHost, request, "200")
	s.on(witnessHost, "ip rule delete"+blockPeers)
	s.returnAddress()
	s.await(witnessHost, "ip address", "10.0.0.100")
	s.powerOff(witnessHost)
	measure("without the witness's host, the address served", operatorHost, request, "200")
}

// returnAddress takes the address from its holder, which would keep it for minutes after its last
// client.
func (s *site) returnAddress() {
	s.awaitHealthy()
	for _, host := range s.hosts {
		if host != witnessHost && strings.Contains(s.try(host, "ip address").stdout, "10.0.0.100") {
			s.on(host, "systemctl restart keepalived")
		}
	}
}
