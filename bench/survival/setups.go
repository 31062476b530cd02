// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/process/proc"
)

// setup is one way to deploy a model.
type setup struct {
	name, title, color string
	// configure sets the deployment's URL, and the services that are not plain model servers.
	configure func(*deployment, context.Context) error
}

const (
	haproxySetup, initSetup = "haproxy", "init"
	// These are the ports that hactl init chooses.
	grpcPort, frontPort = ":7001", ":8443"
)

var setups = []setup{
	{"lone", "Lone server", "#999999", (*deployment).configureLone},
	{haproxySetup, "HAProxy, tuned", "#e69f00", (*deployment).configureHAProxy},
	{"defaults", "hastate, defaults", "#56b4e9", (*deployment).configureDefaults},
	{initSetup, "hastate, hactl init", "#005a9c", (*deployment).configureInit},
}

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
		flags := []string{
			"--node-id", h.ip, "--listen", h.ip + grpcPort, "--http-listen", "", "--gate-listen", h.ip + frontPort,
			"--bootstrap-expect", "3", "--join", strings.Join(join, ","),
		}
		if h.server != "" {
			flags = append(flags, "--instance-kind", "llamacpp")
		}
		d.addNode(h, flags...)
	}
	return nil
}

func (d *deployment) configureInit(ctx context.Context) error {
	path := func(name string) string { return filepath.Join(d.dir, "cluster", name) }
	cmd := exec.CommandContext(ctx, d.o.Hactl, "init", "--hosts", d.hosts[0].ip+","+d.hosts[1].ip, "--witness", d.front().ip,
		"--preset", "llamacpp", "--dir", path(""))
	cmd.Env = []string{"HACTL_CONFIG=" + filepath.Join(d.dir, "hactl.yaml")}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("hactl init: %w: %s", err, out)
	}
	for _, h := range d.hosts {
		d.addNode(h, "--config", path(h.ip+"/hanode.yaml"))
	}
	key, keyErr := os.ReadFile(path("client-key"))
	ca, caErr := os.ReadFile(path("ca.pem"))
	admin, adminErr := tls.LoadX509KeyPair(path("admin.pem"), path("admin.key"))
	d.admin = &tls.Config{Certificates: []tls.Certificate{admin}, RootCAs: x509.NewCertPool()}
	d.admin.RootCAs.AppendCertsFromPEM(ca)
	d.url = "https://" + d.front().ip + frontPort
	d.clientEnv = []string{"NODE_EXTRA_CA_CERTS=" + path("ca.pem"), "GATE_API_KEY=" + strings.TrimSpace(string(key))}
	return errors.Join(keyErr, caErr, adminErr)
}

// addNode makes hanode the host's service, with the paths and ports that must differ on one machine.
func (d *deployment) addNode(h *host, flags ...string) {
	h.service = proc.Spec{Path: d.o.Hanode, Args: append([]string{"run", "--data-dir", d.file(h, ".data")}, flags...)}
	if h.server != "" {
		h.service.Args = slices.Concat(h.service.Args, []string{"--instance-target", "http://" + h.server, "--"}, d.serverCommand(h))
	}
	if d.controlled {
		h.service.Env = []string{"HANODE_CHAOS_SOCKET=" + d.file(h, ".sock")}
	}
	d.nodes = append(d.nodes, h)
}
