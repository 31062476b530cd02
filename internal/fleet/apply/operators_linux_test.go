// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
)

func (m *machine) runCommand(command string) error {
	m.commands = append(m.commands, command)
	if command == "false" || !m.drained {
		return &commandError{code: 1}
	}
	return nil
}

func (m *machine) reboot() error {
	for _, dir := range slices.Backward(slices.Sorted(maps.Keys(m.nodes))) {
		m.stop(dir)
	}
	_ = retry.Sleep(context.Background(), 20*time.Second) // fake time
	m.mu.Lock()
	m.boots++
	m.mu.Unlock()
	return errors.Join(m.install(m.files), &commandError{code: exitSSH})
}

func (s *site) boots() (counts []int) {
	for _, address := range fleetHosts {
		counts = append(counts, s.machines[address].boots)
	}
	return counts
}

func TestReboot_TakesTheHostsInTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		s.watchAvailability()
		reboot := func(host, command string) (RebootResult, error) {
			m := maintenanceOf(host)
			m.Command = command
			return Reboot(t.Context(), s.options(file), m, func(string) error { return nil })
		}

		result, err := reboot("", "update")
		must(t, err)
		expectText(t, result, "{[10.0.0.1 10.0.0.2 10.0.0.3] []}")
		expectText(t, s.machines["10.0.0.3"].commands, "[update]")
		s.settle()
		s.expectConverged(file, "v1", 2)

		_, err = reboot("", "false")
		expectText(t, err, "reboot 10.0.0.1: the command failed")
		expectText(t, s.boots(), "[1 1 1]")

		// That host is still drained, and the quorum then needs the others.
		result, err = reboot("", "")
		expectText(t, result.Skipped, "[10.0.0.1]")
		expectText(t, err, "the quorum needs it while 10.0.0.1 is drained")
		must(t, s.resume(file, "10.0.0.1"))

		s.machines["10.0.0.2"].resumeErr = errors.New("it is slow")
		_, err = reboot("", "")
		expectText(t, err, "reboot 10.0.0.2", "it is slow")
		expectText(t, s.boots(), "[2 2 1]")
		expectText(t, s.auditTrail(s.dir), "reboot host=10.0.0.3")
	})
}

func TestDrain_HasAnOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))

		// Ann has only root on the host.
		onHost := s.optionsWithoutPlan()
		onHost.OnHost = true
		onHost.Plan = &provision.Plan{}
		onHost.Operator = "ann"
		onHost.standIn = func(ctx context.Context, address string, program []string, stdin []byte, out io.Writer) error {
			if address != "" {
				t.Errorf("the host uses ssh to %s", address)
			}
			return s.run(ctx, "10.0.0.1", program, stdin, out)
		}
		_, err := Drain(t.Context(), onHost, maintenanceOf("10.0.0.2"))
		expectText(t, err, "this host is 10.0.0.1")
		m := maintenanceOf("")
		m.Reason = "a new GPU"
		address, err := Drain(t.Context(), onHost, m)
		must(t, err)
		expectText(t, address, "10.0.0.1")

		expectText(t, s.drain(file, "10.0.0.1"), "10.0.0.1 was drained by ann at", ": a new GPU")
		expectText(t, s.resume(file, "10.0.0.1"), "10.0.0.1 was drained by ann at")
		expectText(t, s.weights(), "[v1]")
		expectText(t, s.inspect(file).status.GetDrainedHosts(), "a new GPU")
		m = maintenanceOf("10.0.0.1")
		m.TakeOver = true
		_, err = Resume(t.Context(), s.options(file), m)
		must(t, err)
		expectText(t, s.auditTrail(s.dir), "drain host=10.0.0.1 operator=ann", "resume host=10.0.0.1")

		// On the host, the others' drains count too.
		must(t, s.drain(file, "10.0.0.2"))
		_, err = Drain(t.Context(), onHost, maintenanceOf(""))
		expectText(t, err, "the quorum needs it while 10.0.0.2 is drained")
	})
}

func TestLock_ASecondRunWaitsAndPlansAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		hold := func() *Run {
			holder := s.inspect(file)
			holder.Operator = "ann"
			holder.cancel = func(error) {}
			must(t, holder.takeLock(t.Context(), "host reboot --all"))
			return holder
		}

		holder := hold()
		began := time.Now()
		var releasing sync.WaitGroup
		releasing.Go(func() {
			_ = retry.Sleep(t.Context(), 2*abandonedAfter) // fake time
			holder.lock.release(t.Context())
		})
		err := s.apply(t.Context(), file+"access_log: true\n")
		releasing.Wait()
		holder.lock = nil
		if !errors.Is(err, ErrPlanOutdated) || time.Since(began) < 2*abandonedAfter {
			t.Fatalf("after %v: %v", time.Since(began), err)
		}
		expectText(t, s.progress, "waiting for the lock, which ann holds for 'hactl host reboot --all'")
		if strings.Contains(s.machines["10.0.0.1"].files[provision.ConfigFile], "access_log") {
			t.Error("the outdated plan was carried out")
		}

		// A run that was killed keeps nobody out.
		holder = hold()
		holder.lock.stopRenewing()
		holder.lock = nil
		must(t, s.apply(t.Context(), file+"access_log: true\n"))
	})
}
