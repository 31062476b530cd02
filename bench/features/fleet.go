// SPDX-License-Identifier: Apache-2.0

package features

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"embed"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

//go:embed jobs.py server.py
var scripts embed.FS

const (
	// fleetDir is also the name of hactl's context.
	fleetDir    = "fleet"
	apiURL      = "https://127.0.2.1:7201/v1"
	gateURL     = "http://127.0.0.1:7080"
	waitTimeout = 2 * time.Minute
)

// fleetFile takes the directory, this program, Python, the verb for its servers, and the keys.
const fleetFile = `hosts: [127.0.2.1, 127.0.2.2]
witness: 127.0.2.3
profile: wan # seven nodes share this machine
backup_to: "%[1]s/backups"
per_host:
  127.0.2.1: {node: {api_listen: 127.0.2.1:7201}}
models:
  chat:
    preset: vllm
    verbatim: true
    model: fake-1b
    names: [fake-1b]
    hosts: [127.0.2.1]
    command: [%[2]q, %[4]s, chat, "127.0.0.1:{port}"]
    store_responses: true
  notes:
    preset: stateful
    command: [%[2]q, %[4]s, notes]
    paths: [POST:/go/*]
    shared: true
    version: notes:v1
  python:
    preset: stateful
    hosts: [127.0.2.2]
    command: [%[3]q, "%[1]s/server.py", "{port}"]
    paths: [POST:/python/*]
    shared: true
%[5]s`

// fleet is a running fleet with its clients.
type fleet struct {
	// dir has all files of a run.
	dir   string
	procs launch.Processes
	up    *proc.Process
	// nodes are the process IDs of the nodes and of the application gate.
	nodes []int

	client *client.Client
	// web has the admin's certificate.
	web *http.Client
	// dashboardURL is the page's address without its token.
	dashboardURL   string
	dashboardToken string
}

func (f *fleet) path(names ...string) string { return filepath.Join(f.dir, filepath.Join(names...)) }

func (f *fleet) contextVariable() string { return "HACTL_CONFIG=" + f.path("hactl.yaml") }

func clientKey(i int) string { return fmt.Sprintf("sk-benchmark-%032d", i) }

// keysBlock returns the client keys for fleet.yaml.
func (r *run) keysBlock() string {
	var text strings.Builder
	text.WriteString("keys:\n")
	for i := range r.size.Keys {
		fmt.Fprintf(&text, "  team-%d: %s\n", i, clientKey(i))
	}
	return text.String()
}

func (r *run) writeFleet() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	text := fmt.Appendf(nil, fleetFile, r.dir, self, r.Python, ServerVerb, r.keysBlock())
	return errors.Join(
		os.CopyFS(r.dir, scripts),
		os.Mkdir(r.path("backups"), 0o700),
		os.Mkdir(r.path(fleetDir), 0o700),
		os.WriteFile(r.path(fleetDir, "fleet.yaml"), text, 0o600),
	)
}

func (r *run) startFleet() (err error) {
	r.up, err = r.startHactl("Ready at", "up", "--dir", r.path(fleetDir))
	return err
}

// startHactl starts a command that keeps running, and waits until it has printed ready.
func (r *run) startHactl(ready string, args ...string) (*proc.Process, error) {
	p, err := r.procs.Start(proc.Spec{
		Name: args[0],
		Path: filepath.Join(r.Bin, "hactl"),
		Args: args,
		Env:  []string{r.contextVariable()},
	})
	if err != nil {
		return nil, err
	}
	return p, r.await("hactl "+args[0], func() error { return expectText([]byte(p.Tail()), ready) })
}

func (r *run) await(what string, check func() error) error {
	ctx, cancel := context.WithTimeout(r.ctx, waitTimeout)
	defer cancel()
	return r.procs.Await(ctx, what, check)
}

var (
	startedProcess = regexp.MustCompile(`runs as process (\d+)`)
	dashboardLine  = regexp.MustCompile(`Dashboard: (\S+)#(\S+)`)
)

// connect finds the fleet's processes, creates its clients, and starts the dashboard.
func (r *run) connect() error {
	for _, match := range startedProcess.FindAllStringSubmatch(r.up.Tail(), -1) {
		pid, _ := strconv.Atoi(match[1]) // it has only digits
		r.nodes = append(r.nodes, pid)
	}

	files := client.TLS{
		CA:   r.path(fleetDir, "ca.pem"),
		Cert: r.path(fleetDir, "admin.pem"),
		Key:  r.path(fleetDir, "admin.key"),
	}
	ca, caErr := os.ReadFile(files.CA)
	admin, adminErr := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err := cmp.Or(caErr, adminErr); err != nil {
		return err
	}
	secure := &tls.Config{Certificates: []tls.Certificate{admin}, RootCAs: x509.NewCertPool()}
	secure.RootCAs.AppendCertsFromPEM(ca)
	r.web = &http.Client{Timeout: waitTimeout, Transport: &http.Transport{TLSClientConfig: secure}}

	dashboard, err := r.startHactl("Ctrl-C", "dashboard", "--context", fleetDir)
	if err != nil {
		return err
	}
	match := dashboardLine.FindStringSubmatch(dashboard.Tail())
	if match == nil {
		return fmt.Errorf("the dashboard has printed no URL: %s", dashboard.Tail())
	}
	r.dashboardURL = match[1]
	r.dashboardToken = match[2]

	r.client, err = client.Dial(client.Options{Endpoints: []string{"127.0.2.1:7001"}, TLS: files})
	return err
}

func (r *run) stopFleet() (err error) {
	if r.client != nil {
		err = r.client.Close()
	}
	if r.up != nil {
		err = errors.Join(err, r.up.Stop(waitTimeout))
	}
	return errors.Join(err, r.procs.Kill())
}
