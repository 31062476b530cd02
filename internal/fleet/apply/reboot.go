// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// RebootResult has the addresses of the hosts that Reboot has finished with.
type RebootResult struct {
	Rebooted []string `json:"rebooted"`
	// Skipped were already drained.
	Skipped []string `json:"skipped"`
}

// Reboot drains, reboots and resumes one host, or all in turn. It stops at the first that fails, which
// stays drained. It holds the lock throughout.
func Reboot(
	ctx context.Context,
	options Options,
	m Maintenance,
	confirm func(question string) error,
) (RebootResult, error) {
	result := RebootResult{Rebooted: []string{}, Skipped: []string{}}
	r, err := inspectAllHosts(ctx, options)
	if err != nil {
		return result, err
	}
	hosts, err := r.hostsToReboot(m.Host)
	if err != nil {
		return result, err
	}
	var addresses []string
	for _, h := range hosts {
		addresses = append(addresses, h.Address)
	}
	if err := confirm("reboot " + strings.Join(addresses, ", then ") + "?"); err != nil {
		return result, err
	}

	defer r.Close(ctx)
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)
	if err := r.beginMaintenance(ctx, "host reboot "+cmp.Or(m.Host, "--all")); err != nil {
		return result, err
	}
	if err := unreachableError(slices.DeleteFunc(slices.Clone(hosts), r.isDrained)); err != nil {
		return result, Error{
			Cause:  err,
			Advice: "nothing was done: fix ssh, or run 'hactl host drain --force' to skip it",
		}
	}

	m.Reason = cmp.Or(m.Reason, "reboot")
	for _, h := range hosts {
		if r.isDrained(h) {
			r.report("skipping a host: " + describeDrain(h, r.drained[h.ID]))
			result.Skipped = append(result.Skipped, h.Address)
			continue
		}
		if err := r.reboot(ctx, h, m); err != nil {
			return result, err
		}
		result.Rebooted = append(result.Rebooted, h.Address)
	}
	return result, nil
}

// hostsToReboot returns the host with a name, or with "" all of them.
func (r *Run) hostsToReboot(name string) ([]*host, error) {
	hosts := r.hosts
	if name != "" {
		h, err := r.hostNamed(name)
		if err != nil {
			return nil, err
		}
		hosts = []*host{h}
	}

	// This is the fact "machine" of inspectScript.
	bootID, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, this machine is no host
	network, _ := os.Readlink("/proc/self/ns/net")
	for _, h := range hosts {
		if h.facts["machine"] == strings.TrimSpace(string(bootID))+" "+network {
			return nil, Error{
				Cause:  fmt.Errorf("%s is this machine, so nothing would resume it", h.Address),
				Advice: "nothing was done: run the command elsewhere, or drain, reboot and resume this host yourself",
			}
		}
	}
	return hosts, nil
}

func (r *Run) reboot(ctx context.Context, h *host, m Maintenance) error {
	r.report(h.Address + ": draining")
	release, err := r.drain(ctx, h, m, "reboot")
	defer release()
	if err != nil {
		return err
	}
	stillDrained := func(cause error) error {
		return Error{
			Cause: fmt.Errorf("reboot %s: %w", h.Address, cause),
			Advice: "it stays drained, and no further host was rebooted: fix that, and run 'hactl host resume " +
				h.Address + "'",
		}
	}

	if m.Command != "" {
		r.report(h.Address + ": running the command")
		if err := h.change(ctx, r.report, commandScript, []byte(m.Command)); err != nil {
			return stillDrained(fmt.Errorf("the command failed: %w", err))
		}
	}
	// The command may have taken long, and until now the host had its vote.
	if err := r.awaitDispensable(ctx, h, r.checkQuorumLasts); err != nil {
		return stillDrained(err)
	}
	deadline := time.Now().Add(m.ResumeTimeout)
	if err := r.restartMachine(ctx, h, deadline); err != nil {
		return stillDrained(err)
	}

	// Force is for the drain. A host that comes back badly must stop the others from following it.
	forced := r.Force
	r.Force = false
	defer func() { r.Force = forced }()
	if err := r.resume(ctx, h, m, deadline); err != nil {
		return stillDrained(err)
	}
	delete(h.facts, "drained")
	return nil
}

// restartMachine reboots a host, and waits until ssh reaches it with another boot ID.
func (r *Run) restartMachine(ctx context.Context, h *host, deadline time.Time) error {
	before := h.facts["machine"]
	r.report(fmt.Sprintf("%s: rebooting, and waiting up to %v", h.Address, time.Until(deadline).Round(time.Second)))
	if err := h.change(ctx, r.report, rebootScript, nil); err != nil && exitCode(err) != exitSSH {
		return err
	}
	for time.Now().Before(deadline) {
		if err := retry.Sleep(ctx, rebootPoll); err != nil {
			return context.Cause(ctx)
		}
		h.inspect(ctx)
		if !h.unreachable() && h.facts["machine"] != before {
			return nil
		}
	}
	return fmt.Errorf("it has not come back: %w", cmp.Or(h.inspectErr, errors.New("it has not gone down")))
}
