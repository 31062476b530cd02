// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

var previousPackage = flag.String("previous-package", "",
	"the .deb of the last release, which the production tests upgrade")

// hostedServer is a real model server on the hosts of a site.
type hostedServer struct {
	binds []string
	// flags replace the page's --preset and command. Empty flags keep them.
	flags, command string
	// setup runs on each GPU host before the install, and pull after it.
	setup, pull string
	variables   []string
}

// readableDir is a temporary directory that the hosts' users can read.
func readableDir(t *testing.T) string {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// prefixOf returns the directory that has a program's bin directory.
func prefixOf(t *testing.T, program string) string {
	if program == "" {
		t.Skip("it needs a real model server: use make test-production")
	}
	path, err := filepath.EvalSymlinks(program)
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Dir(filepath.Dir(path))
}

func llamaCppOnHosts(t *testing.T) hostedServer {
	model := filepath.Join(t.TempDir(), "model.gguf")
	if err := cmp.Or(os.WriteFile(model, gguf.Scripted(), 0o644), os.Chmod(model, 0o644)); err != nil {
		t.Fatal(err)
	}
	return hostedServer{
		binds:     []string{prefixOf(t, *llamaServerPath) + ":/opt/llama.cpp", model + ":/srv/model.gguf"},
		variables: []string{"LLAMA_ARG_THREADS=1"},
	}
}

// ollamaOnHosts gets its model only after the install, as with "ollama pull".
func ollamaOnHosts(t *testing.T) hostedServer {
	prefix, store := prefixOf(t, *ollamaPath), readableDir(t)
	createModelWithTemplate(t, store, gguf.Scripted(), gguf.ScriptedOllamaTemplate)
	return hostedServer{
		binds:     []string{prefix + ":/opt/ollama", store + ":/srv/registry"},
		variables: []string{"OLLAMA_MODELS=/srv/ollama", "OLLAMA_NO_CLOUD=1"},
		flags:     "--preset ollama --model " + realModel + ":" + realTag,
		command:   "/opt/ollama/bin/ollama serve",
		pull: "mkdir -p /srv/ollama; cp -r /srv/registry/blobs /srv/registry/manifests /srv/ollama; " +
			"chown -R hanode: /srv/ollama",
	}
}

// vllmOnHosts runs "vllm serve" from its environment, with the plugin of testcluster/scripted.
func vllmOnHosts(t *testing.T) hostedServer {
	if *vllmEnv == "" {
		t.Skip("it needs vLLM: use make test-production")
	}
	plugin, _ := filepath.Abs("../scripted")
	model, python := filepath.Join(t.TempDir(), "model"), filepath.Join(*vllmEnv, "bin/python")
	r := runProgram(t, nil, "sh", "-c", `"$0" "$1/make_model.py" "$2" && chmod -R a+rX "$2"`, python, plugin, model)
	if r.code != 0 {
		t.Fatal(r)
	}
	// An environment cannot move, and it or its Python may be in a home directory.
	binds, sandbox := []string{plugin + ":/opt/scripted", model + ":/srv/model"}, "[Service]\nProtectHome=tmpfs\n"
	for _, dir := range []string{*vllmEnv, prefixOf(t, python)} {
		binds, sandbox = append(binds, dir+":"+dir), sandbox+"BindReadOnlyPaths="+dir+"\n"
	}
	name := realModel + ":" + realTag
	return hostedServer{
		binds: binds,
		setup: "mkdir -p " + serverDropIns + "; echo '" + sandbox + "' >" + serverDropIns + "/override.conf",
		flags: "--preset vllm --model " + name,
		command: *vllmEnv + "/bin/vllm serve /srv/model --served-model-name " + name + " --host 127.0.0.1 " +
			scriptedVLLM.flags,
		variables: append(
			[]string{"PYTHONPATH=/opt/scripted", "SCRIPT_DIR=/tmp", "HF_HUB_OFFLINE=1", "OMP_NUM_THREADS=1"},
			scriptedVLLM.variables...,
		),
	}
}

// TestProduction_Servers runs the page with each real server, from this package and from the last
// release's. A client streams while each GPU host is upgraded, installed again and rebooted.
func TestProduction_Servers(t *testing.T) {
	for name, prepare := range map[string]func(*testing.T) hostedServer{
		"llamacpp": llamaCppOnHosts,
		"ollama":   ollamaOnHosts,
		"vllm":     vllmOnHosts,
	} {
		for from, deb := range map[string]string{"current": *packageFile, "previous": *previousPackage} {
			t.Run(name+"/"+from, func(t *testing.T) {
				if deb == "" {
					t.Skip("it needs a package: use make test-production")
				}
				server := prepare(t)
				s := newSite(t, deb, []int{1, 2, witnessHost}, server.binds...)
				if name == "vllm" {
					s.patience = siteTimeout
				}
				s.followPage(server)
				s.upgradeAndReboot()
			})
		}
	}
}

// followPage sets the cluster up.
func (s *site) followPage(server hostedServer) {
	page := readProductionPage(s.t)
	if server.flags != "" {
		configure, _, _ := strings.Cut(page.configure, "-- /opt/")
		page.configure = strings.Replace(configure, "--preset llamacpp", server.flags, 1) + "-- " + server.command
	}
	onServers := func(script string) {
		s.on(1, script+"\n:")
		s.on(2, script+"\n:")
	}
	onServers(server.setup)
	s.on(operatorHost, page.configure)
	for _, variable := range server.variables {
		name, value, _ := strings.Cut(variable, "=")
		s.on(operatorHost, "grep -q '^    env:' prod/fleet.yaml || echo '    env:' >>prod/fleet.yaml\n"+
			"echo '      "+name+`: "`+value+`"' >>prod/fleet.yaml`)
	}
	if server.pull != "" {
		s.expect(operatorHost, page.install, 1, "ollama pull", "run apply again")
		s.await(operatorHost, "hactl status", "ollama pull")
		onServers(server.pull)
	}
	s.t.Log(s.on(operatorHost, page.install))
	s.await(operatorHost, "hactl status", " serving ")
	s.await(witnessHost, "ip address", "10.0.0.100")
	s.awaitHealthy()
	s.awaitQuietLog(1)
	drill := page.drill
	if strings.Contains(server.flags, "--model") {
		drill = strings.TrimSpace(drill) + " --probe-model " + realModel + ":" + realTag
	}
	s.expect(operatorHost, drill, 0, "stream:   survived")
	s.awaitHealthy()
}

// awaitQuietLog fails if the node's polls make an idle server log. A server may log a canary like
// any request, so this waits for the time between two.
func (s *site) awaitQuietLog(host int) {
	s.t.Helper()
	const script = `since=$(date +%s); sleep 5
log=$(journalctl -q -u 'hanode*' --since @$since) || exit
if [ "$(wc -l <<<"$log")" -le 4 ]; then echo "the log is quiet"; else echo "$log"; fi`
	s.await(host, script, "the log is quiet")
}

func (s *site) upgradeAndReboot() {
	stop := s.stream()
	for _, host := range []int{1, 2} {
		server := "ps -o pid= --ppid $(pgrep -f '^hanode: guards')"
		before := s.on(host, server)
		s.on(host, "dpkg --force-confold -i /srv/hastate.deb; hanode install --upgrade")
		if after := s.on(host, server); after != before {
			s.t.Errorf("the upgrade of host %d replaced the model server %s with %s", host, before, after)
		}
	}
	s.awaitHealthy()
	for _, host := range []int{1, 2} {
		s.on(operatorHost, installCommand(host, "--force"))
		s.awaitHealthy()
		s.reboot(host)
		s.awaitHealthy()
	}
	stop()
}

var streamedWord = regexp.MustCompile(`"content": ?"[^"]`)

// sitePost sends a request from the operator's machine to the virtual address, without retries.
type sitePost func(key, path, body string) (response string, err error)

func (s *site) newPost() sitePost {
	roots, pid := x509.NewCertPool(), s.pid(operatorHost)
	roots.AppendCertsFromPEM([]byte(s.on(operatorHost, "cat prod/ca.pem")))
	client := &http.Client{Timeout: patience, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
		DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
			return inNetworkOf(pid, net.Dial, address)
		},
	}}
	return func(key, path, body string) (string, error) {
		req, _ := http.NewRequestWithContext(
			s.t.Context(),
			http.MethodPost,
			"https://10.0.0.100:8443"+path,
			strings.NewReader(body),
		)
		req.Header = http.Header{"Authorization": {"Bearer " + key}, "Content-Type": {"application/json"}}
		resp, err := client.Do(req)
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		data, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			return "", fmt.Errorf("%s, %w: %s", resp.Status, err, data)
		}
		return string(data), nil
	}
}

// story returns an error unless a streamed completion is whole.
func (post sitePost) story(key, model string, n int) error {
	text, err := post(
		key,
		"/v1/chat/completions",
		fmt.Sprintf(
			`{"model": %q, "stream": true, "max_tokens": 60, "messages": [{"role": "user", "content": "Story %d"}]}`,
			model, n,
		),
	)
	if err == nil &&
		(!streamedWord.MatchString(text) ||
			!strings.Contains(text, "data: [DONE]") ||
			strings.Contains(text, `"error"`) ||
			strings.Contains(text, `"abort"`)) {
		err = fmt.Errorf("the stream is not whole: %s", text)
	}
	return err
}

// stream requests one completion after another until stop is called. Any that is not whole fails
// the test.
func (s *site) stream() (stop func()) {
	post, key := s.newPost(), s.on(operatorHost, "cat prod/client-key")
	ctx, cancel := context.WithCancel(s.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		n, failed := 0, 0
		for ; ctx.Err() == nil && failed < 10; n++ {
			if err := post.story(key, realModel+":"+realTag, n); err != nil && s.t.Context().Err() == nil {
				failed++
				s.t.Errorf("stream %d: %v", n, err)
			}
		}
		s.t.Logf("%d streams, %d failed", n, failed)
	}()
	stop = func() {
		cancel()
		<-done
	}
	s.t.Cleanup(stop)
	return stop
}
