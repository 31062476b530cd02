// SPDX-License-Identifier: Apache-2.0

package front

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/hastate/hastate/bench/initdir"
	"github.com/hastate/hastate/bench/routers"
	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/proc"
)

// The gates of a cluster with the settings of hactl init: beside the engine, on the witness, and beside the client.
const Init, Witness, AppGate = "init", "witness", "app-gate"

// BaselineAppGate is AppGate with the programs in Rig.Baseline.
const BaselineAppGate = "baseline-app-gate"

// HAProxyTLS has the TLS of Init. TwoHAProxies have that of AppGate: only between them.
const HAProxyTLS, TwoHAProxies = "haproxy-tls", "two-haproxies"

// LikeForLike names the HAProxy setup with the same TLS and number of hops as a gate.
var LikeForLike = map[string]string{Init: HAProxyTLS, AppGate: TwoHAProxies, BaselineAppGate: TwoHAProxies}

var chatFronts = []string{Init, Witness, AppGate, BaselineAppGate, HAProxyTLS, TwoHAProxies, routers.VLLM, routers.LiteLLM}

// ChatOnly reports whether a front passes only inference requests.
func ChatOnly(name string) bool { return slices.Contains(chatFronts, name) }

// Missing says why a front cannot run in this rig, or is empty.
func (r *Rig) Missing(name string) string {
	switch isRouter := name == routers.VLLM || name == routers.LiteLLM; {
	case PlainOnly(name):
		return r.missingPlain(name)
	case !ChatOnly(name):
		return Missing(name)
	case r.cert != "":
		return "it needs an engine without TLS"
	case name == HAProxyTLS || name == TwoHAProxies:
		return Missing(HAProxy)
	case name == BaselineAppGate && r.Baseline == "":
		return "it needs -baseline"
	case isRouter && r.Routers == "", !isRouter && r.Hactl == "":
		return "it needs -hactl and -routers: use make bench-gate"
	}
	return ""
}

func (r *Rig) startRouter(f *Front) error {
	at, err := proc.Addresses(1)
	if err != nil {
		return err
	}
	f.Address = at[0]
	spec, err := routers.Config{Env: r.Routers, Dir: r.Dir, Listen: f.Address, Model: fake.DefaultModel, Servers: []string{r.engine}}.Spec(f.Name)
	if err != nil {
		return err
	}
	return r.run(f, "env", slices.Concat(spec.Env, []string{spec.Path}, spec.Args)...)
}

// startHAProxies starts one that serves TLS, and for TwoHAProxies another in front of it.
func (r *Rig) startHAProxies(f *Front) error {
	secure := Rig{Dir: filepath.Join(r.Dir, f.Name)}
	at, err := proc.Addresses(2)
	if err = errors.Join(err, os.Mkdir(secure.Dir, 0o700), secure.UseTLS()); err != nil {
		return err
	}
	configs := []string{haproxyConfig(at[0]+" ssl crt "+secure.cert, r.engine, "", "")}
	if f.Address, f.client = at[0], secure.client; f.Name == TwoHAProxies {
		f.Address, f.client = at[1], nil
		configs = append(configs, haproxyConfig(at[1], at[0]+" ssl verify required ca-file "+secure.cert+" verifyhost "+serverName, "", ""))
	}
	for i, config := range configs {
		file := filepath.Join(secure.Dir, fmt.Sprint(i, ".conf"))
		if err := errors.Join(os.WriteFile(file, []byte(config), 0o600), r.run(f, HAProxy, "-db", "-f", file)); err != nil {
			return err
		}
	}
	return nil
}

// startInit starts the whole cluster when the first of its gates is wanted.
func (r *Rig) startInit(ctx context.Context, name string) (*Front, error) {
	if r.initFronts == nil {
		var err error
		if r.initFronts, err = r.startGates(ctx, r.Hanode, r.Hactl, r.Dir); err != nil {
			return nil, err
		}
	}
	return r.initFronts[name], nil
}

// startBaselineAppGate starts a cluster of its own.
func (r *Rig) startBaselineAppGate(ctx context.Context) (*Front, error) {
	hanode, hactl := filepath.Join(r.Baseline, "hanode"), filepath.Join(r.Baseline, "hactl")
	fronts, err := r.startGates(ctx, hanode, hactl, filepath.Join(r.Dir, BaselineAppGate))
	if err != nil {
		return nil, err
	}
	f := fronts[AppGate]
	f.Name = BaselineAppGate
	return f, nil
}

// startGates starts a cluster with its files below parent, and returns Init, Witness and AppGate.
func (r *Rig) startGates(ctx context.Context, hanode, hactl, parent string) (map[string]*Front, error) {
	subnet := initdir.Subnet()
	dir, err := initdir.Write(ctx, hactl, parent, "--hosts", subnet+"1", "--witness", subnet+"2", "--preset", "vllm", "--target", "http://"+r.engine)
	if err != nil {
		return nil, err
	}
	fronts := map[string]*Front{}
	for gate, ip := range map[string]string{Init: subnet + "1", Witness: subnet + "2", AppGate: subnet + "3"} {
		f := &Front{Name: gate, Address: ip + initdir.GatePort, key: dir.Key}
		args := []string{"gate", dir.Path("app-gate"), "--listen", f.Address}
		if gate != AppGate {
			f.client = &tls.Config{RootCAs: dir.Admin.RootCAs}
			args = []string{"run", "--config", dir.Path(ip + "/hanode.yaml"), "--data-dir", filepath.Join(parent, ip), "--nice", "0"}
			if gate == Init { // one process has the gate and watches the engine
				args = append(args, "--instance-kind", "vllm", "--instance-target", "http://"+r.engine)
			}
			if r.PProf {
				f.Profiles, args = []string{ip + ":7101"}, append(args, "--pprof")
			}
		}
		if err := r.run(f, hanode, args...); err != nil {
			return nil, err
		}
		fronts[gate] = f
	}
	for _, gate := range []string{Witness, AppGate} {
		fronts[gate].procs = append(fronts[gate].procs, fronts[Init].procs...)
	}
	return fronts, nil
}
