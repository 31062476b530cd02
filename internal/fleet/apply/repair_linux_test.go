// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"crypto/tls"
	"io"
	"maps"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// reportQuorum imitates leaderScript.
func (m *machine) reportQuorum(ctx context.Context, stdout io.Writer) error {
	r := &Run{Plan: &provision.Plan{}, TLS: m.adminTLS, Progress: ignore, standIn: m.run}
	r.hosts = []*host{{Host: provision.HostWithID(m.files.NodeID())}}
	defer r.Close(ctx)
	if err := r.connectWithin(ctx, 5*time.Second); err != nil {
		return err
	}
	_, err := io.WriteString(stdout, factsBegin+"\nquorum\n")
	return err
}

var fleetHosts = []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}

func TestRepair_ExpiredCertificates(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "") + "app_gates: [10.0.0.4]\n"
		ann := s.newOperator("ann")
		ann.mustApply(file + "certificate_lifetime: 1m\n")
		started := s.serverStarts()
		_ = retry.Sleep(t.Context(), 90*time.Second) // fake time
		s.powerOff("10.0.0.3")

		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		steps, err := ann.applyUntil(ctx, file)
		expectText(t, err, "10.0.0.3 is unreachable")
		t.Log("the repair took", time.Since(began))
		expectText(t, steps, "10.0.0.2 replace its expired certificates")
		if hasExpired(s.machines["10.0.0.4"].bundle["gate.pem"]) || s.serverStarts() != started {
			t.Error("the gate has its old certificate, or a server has restarted")
		}
		must(t, checkServing(s.inspect(file).status, "chat", ""))
	})
}

func TestRepair_ABadSettingOnEveryHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))

		// A cluster that runs is not changed blindly.
		options := s.options(file + "access_log: true\n")
		options.TLS = func() (*tls.Config, error) { return &tls.Config{}, nil }
		r, err := Inspect(t.Context(), options)
		r.Close(t.Context())
		expectText(t, err, "the cluster runs, but does not respond to this machine")

		for _, address := range fleetHosts {
			m := s.machines[address]
			files := maps.Clone(m.files)
			files[provision.ConfigFile] = strings.Replace(files[provision.ConfigFile], "\nlisten: "+address+":7001",
				"\nadvertise: "+address+":7001\nlisten: "+address+":7099", 1)
			must(t, m.install(files))
		}
		must(t, s.apply(t.Context(), file))
		s.settle()
		s.expectConverged(file, "v1", 2)

		// All hosts are stopped, and the file has a new version too.
		for _, address := range fleetHosts {
			for dir := range s.machines[address].nodes {
				s.machines[address].stop(dir)
			}
		}
		file = chatFile("v2", "m:v2")
		must(t, s.apply(t.Context(), file))
		s.settle()
		s.expectConverged(file, "v2", 2)
	})
}

// inOlderLayout returns a host's files with the server default-1 in the host's own node.
func inOlderLayout(files provision.Files) provision.Files {
	if _, server, found := strings.Cut(files["default-1/hanode.yaml"], "\ninstances:"); found {
		files[provision.ConfigFile] += "instances:" + server
	}
	maps.DeleteFunc(files, func(name, _ string) bool { return path.Dir(name) != "." || name == provision.ServersFile })
	return files
}

func TestDefaultModel_MovesOneHostAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := strings.Replace(chatFile("v1", ""), "chat:", "default:", 1)
		plan := s.options(file).Plan
		must(t, plan.Write())
		for _, h := range plan.Hosts {
			files, err := plan.HostFiles(h)
			must(t, err)
			must(t, s.machines[h.Address].install(inOlderLayout(files)))
		}
		s.settle()
		s.watchAvailability()

		s.machines["10.0.0.2"].facts = "override limits.conf\n"
		expectText(t, s.apply(t.Context(), file), "hanode@.service.d/limits.conf")
		s.machines["10.0.0.2"].facts = ""

		must(t, s.apply(t.Context(), file))
		expectText(t, s.progress, "moves the server of 10.0.0.1 to a node of its own")
		s.settle()
		s.expectConverged(file, "v1", 2)
		must(t, s.drain(file, "10.0.0.1"))
		s.settle()
		if status := s.inspect(file).status; !findMember(status, "10.0.0.1").GetReachable() {
			t.Error("the drain has stopped the host's vote")
		}
	})
}
