// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

var healthyFor = flag.Duration("healthy-for", 0, "how long Prometheus watches a healthy fleet; 0 skips TestAlerts")

// watchedFleet is a fleet whose only clients use its application gate, and a real Prometheus.
type watchedFleet struct {
	*upFleet
	t    *testing.T
	prom prometheusServer
	// controls are the addresses at which the two servers take faults.
	controls []string
	// noStart is a file. While it exists, the servers exit at their start.
	noStart string
}

func startWatchedFleet(t *testing.T, rules string, interval time.Duration) *watchedFleet {
	if *healthyFor == 0 {
		t.Skip("run make test-alerts")
	}
	t.Parallel()
	binary := program(t, "prometheus", "apt install prometheus")
	at := addresses(t, 3)
	f := &watchedFleet{t: t, controls: at[:2], noStart: filepath.Join(t.TempDir(), "no-start")}

	const script = `test ! -e "$0" && exec "$@" -models chat -control $CONTROL`
	model := object{
		"preset":        "vllm",
		"verbatim":      true,
		"allow_exposed": true,
		"model":         "chat",
		"command":       []string{"sh", "-c", script, f.noStart, enginePath, "-http", "localhost:{port}"},
	}
	perHost := func(host int) object { return object{"env": object{"CONTROL": f.controls[host]}} }
	f.upFleet = startUpModels(t, object{"backup_to": t.TempDir()}, map[string]object{"chat": model}, perHost)
	f.awaitReady(t)

	targets := read(t, filepath.Join(f.dir, "prometheus-targets.yaml"))
	f.prom = startPrometheus(t, binary, at[2], rules, targets, interval)
	f.prom.await(`hastate_group_eligible_standbys == 1`)
	return f
}

// complete streams a completion.
func (f *watchedFleet) complete(key, model string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(f.t.Context(), timeout)
	defer cancel()
	client := upFleet{url: f.url, key: key}
	body := fmt.Sprintf(`{"model":%q,"prompt":"at %v","max_tokens":4,"stream":true}`, model, time.Now())
	res, err := client.request(ctx, http.MethodPost, "/v1/completions", body)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	return err
}

// expectAlerts calls step until each alert fires.
func (f *watchedFleet) expectAlerts(step func(), names ...string) {
	f.t.Helper()
	for _, name := range names {
		eventuallyWithin(f.t, 5*time.Minute, name, func() error {
			step()
			return f.prom.query(fmt.Sprintf(`ALERTS{alertname="Hastate%s", alertstate="firing"}`, name))
		})
		f.t.Log("fires:", name)
	}
}

// setFault gives both servers a fault, as far as they run.
func (f *watchedFleet) setFault(fault string) {
	for _, control := range f.controls {
		url := "http://" + control + "/fault"
		req, err := http.NewRequestWithContext(within(f.t), http.MethodPost, url, strings.NewReader(fault))
		if err != nil {
			f.t.Fatal(err)
		}
		if res, err := fresh.Do(req); err == nil {
			_ = res.Body.Close()
		}
	}
}

// signalNodes sends a signal to the nodes on the host whose address ends with that digit.
func (f *watchedFleet) signalNodes(digit string, signal syscall.Signal) {
	started := regexp.MustCompile(`127\.0\.\d+\.` + digit + `\S* runs as process (\d+)`)
	for _, match := range started.FindAllStringSubmatch(f.up.Tail(), -1) {
		pid, _ := strconv.Atoi(match[1])
		if err := syscall.Kill(pid, signal); err != nil {
			f.t.Error(err)
		}
	}
}

func TestAlerts_NoneFiresOnAHealthyFleet(t *testing.T) {
	f := startWatchedFleet(t, read(t, monitoringDir+"alerts.yaml"), 15*time.Second)
	served, stray := 0, 0
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for end := time.Now().Add(*healthyFor); time.Now().Before(end); <-tick.C {
		if err := f.complete(f.key, "chat", patience); err != nil {
			t.Fatal(err)
		}
		served++
		if served%5 == 0 && f.complete("a-stray-key", "chat", patience) != nil {
			stray++
		}
	}

	f.prom.await(fmt.Sprintf(`sum(hastate_gate_first_token_seconds_count{group="chat", key="default"}) == %d`, served))
	f.prom.await(fmt.Sprintf(`sum(hastate_gate_outcomes_total{outcome!="served"}) == %d`, stray))
	for _, name := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(promptRules(t), -1) {
		never := fmt.Sprintf(`absent_over_time(ALERTS{alertname=%q, alertstate="firing"}[1w])`, name[1])
		if err := f.prom.query(never); err != nil {
			t.Errorf("%s has fired: %v", name[1], err)
		}
	}
	t.Logf("%d served and %d stray requests in %v", served, stray, *healthyFor)
}

func TestAlerts_FireInTheirFaults(t *testing.T) {
	f := startWatchedFleet(t, promptRules(t), 2*time.Second)
	send := func(key, model string) func() {
		return func() { _ = f.complete(key, model, 3*time.Second) } // the alerts show what happened
	}
	traffic := send(f.key, "chat")
	ctl := func(args ...string) {
		eventually(t, args[1], func() error { return exitError(runProgram(t, f.env, hactlPath, args...)) })
	}

	// Faults of clients.
	f.expectAlerts(send("an-outdated-key", "chat"), "OnlyInvalidKeys", "StatusProblem")
	f.expectAlerts(send(f.key, "chta"), "RequestsNotServed")

	// Faults of servers.
	ctl("group", "pause", "chat")
	f.expectAlerts(traffic, "FailoverPaused")
	ctl("group", "resume", "chat")
	f.expectAlerts(func() {
		f.setFault(`{"broken": "*"}`)
		traffic()
	}, "GateErrors", "PrimaryFailing")
	if err := os.WriteFile(f.noStart, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	f.setFault(`{"crash": true}`)
	f.expectAlerts(traffic, "NoPrimary", "InstanceDown", "NoStandby", "CrashLoop")
	if err := os.Remove(f.noStart); err != nil {
		t.Fatal(err)
	}

	queries := dashboardQueries(t)
	for _, query := range queries {
		f.await(t, "data for a panel", func() error {
			traffic()
			return f.prom.query(query)
		})
	}
	t.Logf("all %d queries of the dashboard have data", len(queries))

	// Faults of hosts.
	idle := func() {}
	defer f.signalNodes("[123]", syscall.SIGCONT)
	f.signalNodes("3", syscall.SIGSTOP)
	f.expectAlerts(idle, "MemberDown", "ScrapeFailing", "NoFailureTolerance")
	f.signalNodes("2", syscall.SIGSTOP)
	f.expectAlerts(idle, "NoLeader")
	f.signalNodes("1", syscall.SIGSTOP)
	f.expectAlerts(idle, "ClusterDown")
	f.signalNodes("[123]", syscall.SIGCONT)
	f.expectAlerts(idle, "ProcessPaused")
}
