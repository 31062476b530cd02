// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate/bench/initdir"
	"github.com/hastate/hastate/bench/routers"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

// setup is one way to deploy a model.
type setup struct {
	name, title, color string
	// configure sets the deployment's URL, and the services that are not plain model servers.
	configure func(*deployment, context.Context) error
}

const (
	haproxySetup, initSetup, appGateSetup = "haproxy", "init", "app-gate"
	grpcPort, frontPort                   = initdir.GRPCPort, initdir.GatePort
)

var setups = []setup{
	{"lone", "Lone server", "#999999", (*deployment).configureLone},
	{haproxySetup, "HAProxy, tuned", "#e69f00", (*deployment).configureHAProxy},
	{routers.VLLM, "vllm-router", "#d55e00", (*deployment).configureRouter},
	{routers.LiteLLM, "LiteLLM", "#cc79a7", (*deployment).configureRouter},
	{"defaults", "hastate, defaults", "#56b4e9", (*deployment).configureDefaults},
	{initSetup, "hastate, hactl init", "#005a9c", (*deployment).configureInit},
	{appGateSetup, "init + hanode gate", "#009e73", (*deployment).configureInit},
}

// SetupNames lists all setups, in the chart's order.
func SetupNames() (names []string) {
	for _, s := range setups {
		names = append(names, s.name)
	}
	return names
}

// setupOf takes one of SetupNames.
func setupOf(name string) setup { return setups[slices.Index(SetupNames(), name)] }

// haproxyConfig retries every request that has no response yet on the other server, detects a hang
// in about the second that a gate needs, and reloads without closing a connection under a client.
const haproxyConfig = `global
  maxconn 400
  tune.bufsize 131072
defaults
  mode http
  timeout connect 1s
  timeout client 60s
  timeout server 60s
  timeout check 400ms
  retries 3
  retry-on all-retryable-errors
  option redispatch 1
  option http-buffer-request
  option http-no-delay
  option idle-close-on-response
listen model
  bind %s
  balance leastconn
  option httpchk GET /health
  default-server check inter 100ms fall 2 rise 1 on-marked-down shutdown-sessions
  server a %s
  server b %s
`

func (d *deployment) configureLone(context.Context) error {
	d.hosts, d.url = d.hosts[:1], "http://"+d.hosts[0].server
	return nil
}

func (d *deployment) configureHAProxy(context.Context) error {
	front, config := d.front(), filepath.Join(d.dir, "haproxy.cfg")
	d.url = "http://" + front.ip + frontPort
	front.service = proc.Spec{Path: d.o.HAProxy, Args: []string{"-W", "-db", "-f", config}}
	return os.WriteFile(config, fmt.Appendf(nil, haproxyConfig, front.ip+frontPort, d.hosts[0].server, d.hosts[1].server), 0o600)
}

func (d *deployment) configureDefaults(context.Context) error {
	d.url = "http://" + d.front().ip + frontPort
	var join []string
	for _, h := range d.hosts {
		join = append(join, h.ip+grpcPort)
	}
	for _, h := range d.hosts {
		node := launch.Host{ID: h.ip, DataDir: d.file(h, ".data"), Founders: join, GRPC: h.ip + grpcPort, Gate: h.ip + frontPort}
		args := node.NodeSpec().Args
		if h.server != "" {
			args = append(args, "--instance-kind", d.o.preset())
		}
		d.addNode(h, args...)
	}
	return nil
}

func (d *deployment) configureRouter(context.Context) (err error) {
	front := d.front()
	d.url = "http://" + front.ip + frontPort
	if d.name == routers.LiteLLM {
		d.healthPath, d.clientEnv = "/health/readiness", []string{"API_KEY_" + d.name + "=" + routers.Key}
	}
	front.service, err = routers.Config{
		Env: d.o.Routers, Dir: d.dir, Listen: front.ip + frontPort, Model: modelName, Servers: []string{d.hosts[0].server, d.hosts[1].server},
	}.Spec(d.name)
	return err
}

func (d *deployment) configureInit(ctx context.Context) error {
	dir, err := initdir.Write(ctx, d.o.Hactl, d.dir, "--hosts", d.hosts[0].ip+","+d.hosts[1].ip, "--witness", d.front().ip, "--preset", d.o.preset())
	for _, h := range d.hosts {
		args := []string{"run", "--data-dir", d.file(h, ".data"), "--config", dir.Path(h.ip + "/hanode.yaml")}
		if h.server != "" { // a host is one process here, so its own node gets the server
			args = append(args, "--instance-kind", d.o.preset())
		}
		d.addNode(h, args...)
	}
	d.admin, d.clientEnv = dir.Admin, []string{"API_KEY_" + d.name + "=" + dir.Key}
	if d.name == initSetup {
		d.url, d.clientEnv = "https://"+d.front().ip+frontPort, append(d.clientEnv, "NODE_EXTRA_CA_CERTS="+dir.Path("ca.pem"))
		return err
	}
	app := &host{ip: initdir.Subnet() + "1"}
	app.service = proc.Spec{Path: d.o.Hanode, Args: []string{"gate", dir.Path("app-gate"), "--listen", app.ip + frontPort}}
	d.url, d.hosts = "http://"+app.ip+frontPort, slices.Insert(d.hosts, 2, app)
	return err
}

// addNode makes hanode the host's service, with the paths and ports that must differ on one machine.
func (d *deployment) addNode(h *host, args ...string) {
	h.service = proc.Spec{Path: d.o.Hanode, Args: args}
	if h.server != "" {
		h.service.Args = slices.Concat(h.service.Args, []string{"--instance-target", "http://" + h.server, "--"}, d.serverCommand(h))
	}
	if d.controlled {
		h.service.Env = []string{"HANODE_CHAOS_SOCKET=" + d.file(h, ".sock")}
	}
	d.nodes = append(d.nodes, h)
}
