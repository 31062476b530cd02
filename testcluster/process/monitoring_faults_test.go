// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// alertFaults has a fault for each shipped alert. Each row gets a fleet of its own.
var alertFaults = []struct {
	name   string
	inject func(*watchedFleet)
	alerts []string
}{
	// Clients
	{"outdated key", func(f *watchedFleet) { f.key = "an-outdated-key" }, []string{"OnlyInvalidKeys"}},

	// Model servers
	{"last server fails requests", (*watchedFleet).breakLastServer, []string{"PrimaryFailing", "GateErrors"}},
	{"no server starts", (*watchedFleet).breakAllStarts, []string{"NoPrimary", "CrashLoop"}},
	{"three primaries crash", (*watchedFleet).crashThreePrimaries, []string{"FrequentFailovers"}},

	// Hosts
	{"slow disk", func(f *watchedFleet) { f.delayWrites(200 * time.Millisecond) }, []string{"SlowDisk"}},
	{"stalled disk", func(f *watchedFleet) { f.delayWrites(time.Hour) }, []string{"NodeNotReady", "MemberLagging"}},
	{"suspended host", (*watchedFleet).suspendHost, []string{"ProcessPaused"}},
	{
		"one host lost",
		func(f *watchedFleet) { f.freezeHosts(1) },
		[]string{"MemberDown", "ScrapeFailing", "NoFailureTolerance"},
	},
	{"diverged node", (*watchedFleet).markDiverged, []string{"StateDiverged"}},
	{"two hosts lost", func(f *watchedFleet) { f.freezeHosts(2) }, []string{"NoLeader"}},
	{"all hosts lost", func(f *watchedFleet) { f.freezeHosts(3) }, []string{"ClusterDown"}},

	// Operations
	{"expiring certificate", (*watchedFleet).installExpiringCertificate, []string{"CertificateExpiring"}},
	{"expiring gate", (*watchedFleet).shortenGateCertificate, []string{"ClientCertificateExpiring"}},
	{"no cluster label", (*watchedFleet).dropClusterLabel, []string{"ClusterLabelMissing"}},
	{"backup store lost", (*watchedFleet).loseBackupStore, []string{"BackupStale", "StatusProblem"}},
	{
		"neglected fleet",
		(*watchedFleet).neglect,
		[]string{
			"CrashLoop",
			"NoStandby",
			"RequestsNotServed",
			"BackupsNotScheduled",
			"InstanceDown",
			"FailoverPaused",
		},
	},
}

// hactl repeats a command until it succeeds.
func (f *watchedFleet) hactl(args ...string) {
	eventually(f.t, strings.Join(args, " "), func() error {
		return exitError(runProgram(f.t, f.env, hactlPath, args...))
	})
}

// nodePids returns the processes that have run the nodes whose IDs match a pattern, oldest first.
func (f *watchedFleet) nodePids(pattern string) (pids []int) {
	started := regexp.MustCompile(pattern + ` runs as process (\d+)`)
	for _, match := range started.FindAllStringSubmatch(f.up.Tail(), -1) {
		pid, _ := strconv.Atoi(match[1]) // it has only digits
		pids = append(pids, pid)
	}
	if len(pids) == 0 {
		f.t.Fatalf("no node matches %s:\n%s", pattern, f.up.Tail())
	}
	return pids
}

// setFault gives a host's server a fault, if it runs.
func (f *watchedFleet) setFault(host int, fault string) {
	url := "http://" + f.controls[host] + "/fault"
	req, err := http.NewRequestWithContext(within(f.t), http.MethodPost, url, strings.NewReader(fault))
	if err != nil {
		f.t.Fatal(err)
	}
	if res, err := fresh.Do(req); err == nil {
		_ = res.Body.Close()
	}
}

// breakLastServer makes a server fail each request. Beside another server, it would be restarted
// before an alert is due.
func (f *watchedFleet) breakLastServer() {
	f.breakStart(0)
	f.requestUntil(`hastate_child_failed == 1`, noticeTimeout)
	f.setFault(1, `{"broken": "*"}`)
}

// breakStart crashes a host's server, and makes it exit at each start.
func (f *watchedFleet) breakStart(host int) {
	write(f.hosts[host], "")(f.t, f.noStart)
	f.setFault(host, `{"crash": true}`)
}

func (f *watchedFleet) breakAllStarts() {
	for host := range f.hosts {
		f.breakStart(host)
	}
}

func (f *watchedFleet) crashThreePrimaries() {
	for crashes := 1; crashes <= 3; crashes++ {
		var primary int
		eventually(f.t, "a primary", func() error {
			status := f.status(f.t)
			primary = slices.IndexFunc(f.hosts, func(h string) bool { return strings.Contains(status, "primary "+h) })
			if primary < 0 {
				return errors.New(status)
			}
			return nil
		})
		f.setFault(primary, `{"crash": true}`)
		const counted = `min(sum by (instance) (hastate_group_failover_seconds_count)) >= %d`
		f.requestUntil(fmt.Sprintf(counted, crashes), noticeTimeout)
		f.awaitHealthy()
	}
}

// delayWrites delays the leader's writes to its disk. It needs permission to trace a process.
func (f *watchedFleet) delayWrites(delay time.Duration) {
	f.hactl("leader", "transfer", "--to", f.hosts[0])
	tracer := start(f.t, proc.Spec{Name: "strace", Path: "strace", Args: []string{
		"--follow-forks",
		"--output=" + os.DevNull,
		"--trace=pwrite64,fdatasync",
		fmt.Sprintf("--inject=pwrite64,fdatasync:delay_enter=%dms", delay.Milliseconds()),
		fmt.Sprintf("--attach=%d", f.nodePids(f.hosts[0])[0]),
	}})
	eventually(f.t, "strace to attach", func() error {
		if !strings.Contains(tracer.Tail(), "attached") {
			return errors.New(tracer.Tail())
		}
		return nil
	})
}

// freezeHosts stops the nodes of the first count hosts until thaw is called or the test ends.
func (f *watchedFleet) freezeHosts(count int) (thaw func()) {
	pids := f.nodePids(fmt.Sprintf(`127\.0\.\d+\.[1-%d]\S*`, count))
	signal := func(sig syscall.Signal) {
		for _, pid := range pids {
			signals.Send(f.t, pid, sig)
		}
	}
	thaw = func() { signal(syscall.SIGCONT) }
	f.t.Cleanup(thaw)
	signal(syscall.SIGSTOP)
	return thaw
}

func (f *watchedFleet) suspendHost() {
	thaw := f.freezeHosts(1)
	f.requestUntil(`up == 0`, noticeTimeout)
	thaw()
}

func (f *watchedFleet) installExpiringCertificate() {
	host := f.hosts[0]
	_, err := pki.Issue(f.dir, pki.Request{
		Name:     host,
		Role:     auth.Node,
		Hosts:    []string{host},
		ValidFor: 6 * 24 * time.Hour,
		Replace:  true,
		OutDir:   filepath.Join(f.dir, host),
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

// shortenGateCertificate gives the application gate a certificate that is in the last quarter of its life.
func (f *watchedFleet) shortenGateCertificate() {
	_, err := pki.Issue(f.dir, pki.Request{
		Name:     "gate",
		Role:     auth.Gate,
		ValidFor: time.Minute,
		Replace:  true,
		OutDir:   filepath.Join(f.dir, "app-gate"),
	})
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *watchedFleet) dropClusterLabel() {
	replace("prometheus.yaml", "relabel_configs:", "# relabel_configs:")(f.t, f.prom.dir)
	send(f.t, f.prom.process, syscall.SIGHUP)
}

// loseBackupStore puts a file in the place of the backups. The old leader would remember its last
// backup, which takes two hours to become stale, so a restarted node takes over.
func (f *watchedFleet) loseBackupStore() {
	if err := errors.Join(os.RemoveAll(f.backups), os.WriteFile(f.backups, nil, 0o600)); err != nil {
		f.t.Fatal(err)
	}
	f.restartAsLeader(f.hosts[0])
}

// neglect injects four unrelated faults, so that the long delays of their alerts pass together.
func (f *watchedFleet) neglect() {
	f.dropBackupSettings()
	f.breakStart(0)
	f.requestUntil(`hastate_child_failed == 1`, noticeTimeout)
	f.hactl("group", "pause", "chat")
	f.model = "misspelled"
}

func (f *watchedFleet) dropBackupSettings() {
	edit(f.t, filepath.Join(f.dir, f.hosts[0], "hanode.yaml"), func(config []byte) []byte {
		return regexp.MustCompile(`(?m)^backup:\n(  .*\n)+`).ReplaceAll(config, nil)
	})
	f.restartAsLeader(f.hosts[0])
}

// markDiverged restarts a node as one that has found its state to differ.
func (f *watchedFleet) markDiverged() {
	id := f.hosts[0]
	dataDir := filepath.Join(f.dir, provision.LocalDataDir, "nodes", id)
	write("diverged.json", `{"evidence": "its state differs"}`)(f.t, dataDir)
	signals.Send(f.t, f.nodePids(id)[0], syscall.SIGKILL)
}

// restartAsLeader kills a node, which `hactl up` starts again, and makes it the leader.
func (f *watchedFleet) restartAsLeader(id string) {
	signals.Send(f.t, f.nodePids(id)[0], syscall.SIGKILL)
	f.requestUntil(`changes(process_start_time_seconds[5m]) > 0 and hastate_ready == 1`, noticeTimeout)
	f.hactl("leader", "transfer", "--to", id)
}
