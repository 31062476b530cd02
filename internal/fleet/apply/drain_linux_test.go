// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

func (m *machine) drainOrResume(command string) error {
	drains := command == "install-drain"
	if !drains && m.resumeErr != nil {
		return m.resumeErr
	}
	m.mu.Lock()
	m.drained = drains
	m.mu.Unlock()
	for _, dir := range m.files.Servers() {
		switch running := m.nodes[dir] != nil; {
		case drains && running:
			m.stop(dir)
		case !drains && !running:
			if err := m.start(dir, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

// powerOff stops a host, and returns the function that boots it with the files that it had.
func (s *site) powerOff(address string) (boot func()) {
	m := s.machines[address]
	for _, dir := range slices.Backward(slices.Sorted(maps.Keys(m.nodes))) {
		m.stop(dir)
	}
	s.mu.Lock()
	delete(s.machines, address)
	s.mu.Unlock()
	s.settle()
	return func() {
		s.mu.Lock()
		s.machines[address] = m
		s.mu.Unlock()
		must(s.t, m.install(m.files))
		s.settle()
	}
}

func (s *site) settle() { _ = retry.Sleep(s.t.Context(), 30*time.Second) } // fake time

func maintenanceOf(host string) Maintenance {
	return Maintenance{Host: host, DrainTimeout: time.Minute, ResumeTimeout: time.Minute}
}

func (s *site) drain(file, host string) error {
	_, err := Drain(s.t.Context(), s.options(file), maintenanceOf(host))
	return err
}

func (s *site) resume(file, host string) error {
	_, err := Resume(s.t.Context(), s.options(file), maintenanceOf(host))
	return err
}

func TestDrain_SurvivesRebootAndApply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		s.watchAvailability()
		must(t, s.drain(file, "10.0.0.1"))
		expectText(t, s.weights(), "[v1]")

		expectQuiet := func() {
			t.Helper()
			s.settle()
			r := s.inspect(file)
			if len(r.Steps)+len(r.status.GetProblems()) > 0 || len(r.status.GetDrainedHosts()) != 1 {
				t.Fatalf(
					"steps %+v, problems %q, drained %v",
					r.Steps,
					r.status.GetProblems(),
					r.status.GetDrainedHosts(),
				)
			}
		}
		expectQuiet()
		boot := s.powerOff("10.0.0.1")
		expectQuiet()
		expectText(t, s.resume(file, "10.0.0.1"), "has not come back")
		boot()

		file += "keys: {default: client-key, team: client-key-team}\n"
		must(t, s.apply(t.Context(), file))
		expectText(t, s.progress, "10.0.0.1 is drained")
		expectText(t, s.weights(), "[v1]")
		expectQuiet()

		// A resume that fails leaves the mark, so a loop cannot go on to the next host.
		s.machines["10.0.0.1"].resumeErr = errors.New("it is slow")
		expectText(t, s.resume(file, "10.0.0.1"), "it is slow")
		expectText(t, s.drain(file, "10.0.0.3"), "the quorum needs it while 10.0.0.1 is drained")
		s.machines["10.0.0.1"].resumeErr = nil
		must(t, s.resume(file, "10.0.0.1"))
		s.settle()
		s.expectConverged(file, "v1", 2)
		if drained := s.inspect(file).status.GetDrainedHosts(); len(drained) > 0 {
			t.Errorf("still drained: %v", drained)
		}
	})
}

func TestDrain_LockoutWaitsForNoStoppedNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		ann := s.newOperator("ann")
		ann.mustApply(file)
		former := copyOf(t, ann.home)
		must(t, s.drain(file, "10.0.0.1"))

		ann.beginLockout(file, false)
		ann.mustApply(file)
		ann.expectNothingToDo(file)
		expectText(t, s.weights(), "[v1]")
		must(t, s.resume(file, "10.0.0.1"))
		expectText(t, s.weights(), "[v1 v1]")
		s.expectAccess(former, "admin", false)
	})
}

func TestDrain_RolloutAndRestartWaitForNoStoppedNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		delete(s.machines, "witness") // it is another name of 10.0.0.3
		file := func(weights string) string {
			return strings.Replace(chatFile(weights, "m:"+weights), "]\nwitness: 10.0.0.3", ", 10.0.0.3]", 1)
		}
		must(t, s.apply(t.Context(), file("v1")))
		must(t, s.drain(file("v1"), "10.0.0.1"))
		must(t, s.apply(t.Context(), file("v2")))
		must(t, Restart(t.Context(), s.options(file("v2")), "chat", nil))
		expectText(t, s.weights(), "[v2 v2]")
		must(t, s.resume(file("v2"), "10.0.0.1"))
		expectText(t, s.weights(), "[v2 v2 v2]")
	})
}

func TestDrain_RefusedReloadNamesResume(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		must(t, s.drain(file, "10.0.0.1"))
		s.machines["10.0.0.2"].installErr = &commandError{1, []string{
			"running requests (1) did not finish or move to another server within the drain timeout",
		}}
		file += "certificate_lifetime: 200d\n"
		refusal, _ := errors.AsType[Error](s.apply(t.Context(), file))
		expectText(t, refusal.Advice, "hactl host resume 10.0.0.1")

		// The advice works on the half-applied fleet.
		must(t, s.resume(file, "10.0.0.1"))
		s.machines["10.0.0.2"].installErr = nil
		must(t, s.apply(t.Context(), file))
		s.expectConverged(file, "v1", 2)
	})
}

func TestDrain_WarnsAndIsAudited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		must(t, s.resume(file, "10.0.0.1"))
		expectText(t, s.progress, "10.0.0.1 is not drained")

		s.machines["10.0.0.2"].checkFails.Store(true)
		s.settle()
		must(t, s.drain(file, "10.0.0.1"))
		expectText(t, s.progress, "chat is left only with servers whose check fails", "10.0.0.2-chat-1")
		expectNoWarning := func(err error) {
			t.Helper()
			must(t, err)
			if lines := strings.Join(s.progress, "\n"); strings.Contains(lines, "warning") {
				t.Error(lines)
			}
		}
		expectNoWarning(s.resume(file, "10.0.0.1"))
		expectNoWarning(Restart(t.Context(), s.options(file), "chat", nil))
		expectNoWarning(s.drain(file, "10.0.0.2"))

		expectText(t, s.auditTrail(s.dir), "drain host=10.0.0.1", "resume host=10.0.0.1", "restart model=chat")
	})
}

func TestDrain_HostMissesAnApply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		must(t, s.drain(file, "10.0.0.1"))
		boot := s.powerOff("10.0.0.1")
		file += "keys: {default: client-key, team: client-key-team}\n"
		must(t, s.apply(t.Context(), file))
		if problems := s.inspect(file).status.GetProblems(); len(problems) > 0 {
			t.Errorf("while the drained host is off: %q", problems)
		}

		boot()
		expectText(t, s.inspect(file).status.GetProblemDetails(), "fleet-config-differs")
		expectText(t, s.resume(file, "10.0.0.1"), "has old files")
		forced := s.options(file)
		forced.Force = true
		_, err := Resume(t.Context(), forced, maintenanceOf("10.0.0.1"))
		must(t, err)
		expectText(t, s.progress, "has old files: run 'hactl apply'")
		must(t, s.apply(t.Context(), file))
		s.settle()
		s.expectConverged(file, "v1", 2)
	})
}

func TestDrain_RefusesTheLastServerUnlessForced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "") + "    hosts: [10.0.0.1]\n"
		must(t, s.apply(t.Context(), file))
		expectText(t, s.drain(file, "gpu9"), `no host "gpu9"`)
		expectText(t, s.drain(file, "10.0.0.1"), "no other host has a ready server of chat")
		expectText(t, s.weights(), "[v1]")

		forced := s.options(file)
		forced.Force = true
		_, err := Drain(t.Context(), forced, maintenanceOf("10.0.0.1"))
		must(t, err)
		s.settle()
		// The outage is real, so status does not hide it.
		expectText(t, s.inspect(file).status.GetProblems(), "group chat has no primary")
	})
}

func TestDrain_OnlyOneOfTwoAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		s.watchAvailability()
		errs := make([]error, 2)
		var drains sync.WaitGroup
		for i, host := range []string{"10.0.0.1", "10.0.0.2"} {
			options := s.options(file)
			options.Progress = ignore
			drains.Go(func() { _, errs[i] = Drain(t.Context(), options, maintenanceOf(host)) })
		}
		drains.Wait()
		if (errs[0] == nil) == (errs[1] == nil) {
			t.Errorf("want one refusal, got %v", errs)
		}
	})
}

func TestHostAway_KeyNeedsNoForce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		boot := s.powerOff("10.0.0.2")

		file += "keys: {default: client-key, team: client-key-team}\n"
		expectText(t, s.apply(t.Context(), file), "10.0.0.2 is unreachable")
		expectText(t, s.machines["10.0.0.1"].files["client-keys"], "team:")
		recorded := s.inspect(file).recorded
		expectText(t, recorded.OldFiles, "[10.0.0.2 10.0.0.2-chat-1]")
		expectText(t, recorded.OldServers, "[]")

		// A change that needs the host is refused.
		expectText(t, s.apply(t.Context(), strings.Replace(file, "v1", "v2", 1)), "last ready server")
		expectText(t, s.weights(), "[v1]")

		boot()
		must(t, s.apply(t.Context(), file))
		s.expectConverged(file, "v1", 2)
		expectText(t, s.inspect(file).recorded.OldFiles, "[]")
	})
}

func TestHostAway_ReturnsWithOldWeights(t *testing.T) {
	t.Parallel()
	for name, version := range map[string]func(string) string{
		"command": func(string) string { return "" },
		"version": func(weights string) string { return "m:" + weights },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				delete(s.machines, "witness") // it is another name of 10.0.0.3
				file := func(weights string) string {
					return strings.Replace(
						chatFile(weights, version(weights)),
						"]\nwitness: 10.0.0.3",
						", 10.0.0.3]",
						1,
					)
				}
				must(t, s.apply(t.Context(), file("v1")))
				boot := s.powerOff("10.0.0.2")
				expectText(t, s.apply(t.Context(), file("v2")), "10.0.0.2 is unreachable")
				expectText(t, s.weights(), "[v2 v2]")

				boot()
				status := s.inspect(file("v2")).status
				if takesRequests(status, findServer(status, "chat", "10.0.0.2-chat-1")) {
					t.Error("the server with the old weights takes requests")
				}
				reason := "away during an apply that changed this server"
				if name == "version" {
					reason = "the group wants"
				}
				expectText(t, status.GetStandbys(), reason)
				expectText(t, status.GetProblemDetails(), "fleet-config-differs")
				must(t, s.apply(t.Context(), file("v2")))
				s.settle()
				s.expectConverged(file("v2"), "v2", 3)
			})
		})
	}
}

func TestHostAway_RemovalIsMentioned(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		boot := s.powerOff("10.0.0.2")
		file = strings.Replace(file, "10.0.0.2", "10.0.0.4", 1)
		must(t, s.apply(t.Context(), file))
		expectText(t, s.progress, "10.0.0.2 is off, so it keeps hastate")

		boot()
		expectText(
			t,
			s.inspect(file).status.GetProblems(),
			"node 10.0.0.2",
			"was removed from the cluster, but is running",
		)
	})
}
