// SPDX-License-Identifier: Apache-2.0

package front

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate/bench/initdir"
	"github.com/hastate/hastate/internal/base/proc"
)

// The fronts for a server that is not an LLM. Each has two hops, with TLS between them.
const (
	// Fleet is an application gate, and two hosts and a witness from a fleet.yaml.
	Fleet = "fleet"
	// Baseline is the same with the programs in Rig.Baseline.
	Baseline = "baseline"
	// TwoCaddies are two Caddy processes.
	TwoCaddies = "two-caddies"
	// TwoBare are two processes that run nothing but httputil.ReverseProxy.
	TwoBare = "two-bare"
)

var plainFronts = []string{Fleet, Baseline, TwoCaddies, TwoBare}

// PlainOnly reports whether a front is measured only with Predict.
func PlainOnly(name string) bool { return slices.Contains(plainFronts, name) }

// TakesPredict reports whether a front is measured with Predict.
func TakesPredict(name string) bool {
	return PlainOnly(name) || name == Direct || name == TwoHAProxies
}

const predictPath = "/predict"

// Predict is a JSON request of about size bytes, with a response of about 200.
func (f *Front) Predict(size int) Request {
	body := fmt.Appendf(nil, `{"inputs":[%s0]}`, bytes.Repeat([]byte("0.123456,"), size/9))
	request := newRequest(http.MethodPost, predictPath, body, int64(len(smallAnswer)))
	header := "Host: localhost\r\nAuthorization: Bearer " + f.key + "\r\n"
	request.bytes = bytes.Replace(request.bytes, []byte("Host: bench.example\r\n"), []byte(header), 1)
	return request
}

func (r *Rig) missingPlain(name string) string {
	switch {
	case r.cert != "":
		return "it needs an engine without TLS"
	case name == Fleet && r.Hactl == "":
		return "it needs -hactl: use make bench-gate"
	case name == Baseline && r.Baseline == "":
		return "it needs -baseline"
	case name == TwoCaddies && r.Caddy == "":
		return "it needs -caddy: use make bench-gate"
	}
	return ""
}

const fleetFile = `hosts: [%[1]s1, %[1]s2]
witness: %[1]s3
models:
  plain:
    preset: http
    stateless: [/predict]
    per_host:
      %[1]s1: {target: "http://%[1]s1:8000"}
      %[1]s2: {target: "http://%[1]s2:8000"}
`

// startFleet starts Fleet or Baseline. Each host has an engine of its own.
func (r *Rig) startFleet(ctx context.Context, f *Front) error {
	hanode, hactl := r.Hanode, r.Hactl
	if f.Name == Baseline {
		hanode, hactl = filepath.Join(r.Baseline, "hanode"), filepath.Join(r.Baseline, "hactl")
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	subnet := initdir.Subnet()
	dir, err := initdir.WriteFleet(ctx, hactl, filepath.Join(r.Dir, f.Name), fmt.Sprintf(fleetFile, subnet))
	if err != nil {
		return err
	}

	node := func(config, httpAddress string) error {
		config = dir.Path(config)
		args := []string{"run", "-c", config, "--data-dir", config + ".data", "--nice", "0"}
		if r.PProf {
			f.Profiles = append(f.Profiles, httpAddress)
			args = append(args, "--pprof")
		}
		f.Metrics = append(f.Metrics, "http://"+httpAddress+"/metrics")
		return r.run(f, hanode, args...)
	}
	for i, host := range []string{subnet + "1", subnet + "2"} {
		err = errors.Join(err,
			r.run(&Front{Name: EngineVerb}, self, EngineVerb, host+":8000"),
			node(host+"/plain-1/hanode.yaml", fmt.Sprint(host, ":", 7102+i)),
			node(host+"/hanode.yaml", host+":7101"),
		)
	}
	err = errors.Join(err, node(subnet+"3/hanode.yaml", subnet+"3:7101"))

	f.Address = subnet + "4" + initdir.GatePort
	f.key = dir.Key
	f.Member = &Front{
		Name:    f.Name + " member",
		Address: subnet + "1" + initdir.GatePort,
		client:  &tls.Config{RootCAs: dir.Admin.RootCAs},
		key:     dir.Key,
	}
	return errors.Join(err, r.run(f, hanode, "gate", dir.Path("app-gate"), "--listen", f.Address))
}

// The two Caddyfiles keep as many connections as the other proxies do.
const (
	caddyOptions = "{\n admin off\n auto_https off\n persist_config off\n}\n"
	caddyBack    = caddyOptions + `https://:%s {
 bind %s
 tls %s %s
 reverse_proxy %s {
  transport http {
   keepalive_idle_conns_per_host 1024
  }
 }
}
`
	caddyFront = caddyOptions + `http://:%s {
 bind %s
 reverse_proxy https://%s {
  transport http {
   tls_trusted_ca_certs %s
   versions 1.1
   keepalive_idle_conns_per_host 1024
  }
 }
}
`
)

// startHops starts TwoCaddies or TwoBare.
func (r *Rig) startHops(f *Front) error {
	secure := Rig{Dir: filepath.Join(r.Dir, f.Name)}
	self, selfErr := os.Executable()
	at, err := proc.Addresses(2)
	if err = errors.Join(err, selfErr, os.Mkdir(secure.Dir, 0o700), secure.UseTLS()); err != nil {
		return err
	}
	back, front := at[0], at[1]
	f.Address = front

	if f.Name == TwoBare {
		return errors.Join(
			r.run(f, self, BareProxyVerb, back, "http://"+r.engine, secure.cert),
			r.run(f, self, BareProxyVerb, front, "https://"+back, secure.cert),
		)
	}

	backHost, backPort, _ := net.SplitHostPort(back) // both are valid
	frontHost, frontPort, _ := net.SplitHostPort(front)
	for i, config := range []string{
		fmt.Sprintf(caddyBack, backPort, backHost, secure.cert, keyOf(secure.cert), r.engine),
		fmt.Sprintf(caddyFront, frontPort, frontHost, back, secure.cert),
	} {
		file := filepath.Join(secure.Dir, fmt.Sprint("Caddyfile", i))
		args := []string{"XDG_DATA_HOME=" + secure.Dir, r.Caddy, "run", "--adapter", "caddyfile", "--config", file}
		err = errors.Join(err, os.WriteFile(file, []byte(config), 0o600), r.run(f, "env", args...))
	}
	return err
}
