// SPDX-License-Identifier: Apache-2.0

package rig

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

// GatePort is the port of each host's gate.
const GatePort = 8443

const certificateLifetime = 365 * 24 * time.Hour

// Gate is the address of the host's gate.
func (h *Host) Gate() string { return net.JoinHostPort(h.address, strconv.Itoa(GatePort)) }

func (r *Rig) pkiFile(name string) string { return filepath.Join(r.options.Dir, "pki", name) }

// InitTLS creates the CA and returns the configuration of an admin client. With Options.Engine,
// call it before starting a node.
func (r *Rig) InitTLS() (*tls.Config, error) {
	if _, err := pki.Init(r.pkiFile(""), certificateLifetime); err != nil {
		return nil, err
	}
	_, err := pki.Issue(r.pkiFile(""), pki.Request{Name: "admin", Role: auth.Admin, ValidFor: certificateLifetime})
	if err != nil {
		return nil, err
	}
	pair, err := tls.LoadX509KeyPair(r.pkiFile("admin.pem"), r.pkiFile("admin.key"))
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(r.pkiFile("ca.pem"))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, MinVersion: tls.VersionTLS13}, err
}

// gateArgs are the arguments for one start of a node with TLS, a gate and a model server as its
// child.
func (h *Host) gateArgs(id string, start int) ([]string, error) {
	r := h.rig
	if len(r.options.Engine) == 0 {
		return nil, nil
	}
	cert, key := r.pkiFile(id+".pem"), r.pkiFile(id+".key")
	if start == 1 {
		req := pki.Request{Name: id, Role: auth.Node, ValidFor: certificateLifetime}
		for _, other := range r.hosts { // a node may move to any host
			req.Hosts = append(req.Hosts, other.address)
		}
		if _, err := pki.Issue(r.pkiFile(""), req); err != nil {
			return nil, err
		}
	}
	server := net.JoinHostPort(h.local, strconv.Itoa(modelHTTP))
	return slices.Concat([]string{
		"--tls-ca", r.pkiFile("ca.pem"), "--tls-cert", cert, "--tls-key", key,
		"--gate-listen", h.Gate(), "--gate-open", "--gate-tls-cert", cert, "--gate-tls-key", key,
		"--group", r.options.EngineGroup, "--instance-kind", "vllm", "--instance-target", "http://" + server, "--",
	}, r.options.Engine,
		[]string{id, server, h.record(fmt.Sprintf("engine-%s-%d", id, start)), h.engineFaultFile()}), nil
}

func (h *Host) engineFaultFile() string { return h.nodeSocket() + "-fault" }

// BreakEngine injects a fault of package serving into the host's model server.
func (h *Host) BreakEngine(fault string) error {
	return os.WriteFile(h.engineFaultFile(), []byte(fault), 0o600)
}
