// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"
)

var healthyFor = flag.Duration("healthy-for", 0, "how long Prometheus watches a healthy fleet; 0 skips TestAlerts")

// noticeTimeout is how long a change may take to show in a query, whose window may be 5 minutes.
const noticeTimeout = 7 * time.Minute

// watchedFleet is a fleet whose only clients use its application gate, and a real Prometheus with
// the shipped rules and the manual's scrape interval.
type watchedFleet struct {
	*upFleet
	t    *testing.T
	prom prometheusServer
	// controls are the addresses at which the two servers take faults.
	controls []string
	// noStart is a directory. While it has a file with a host's name, that host's server exits at
	// its start.
	noStart string
	// backups is the directory that the fleet backs up to.
	backups string
	// model is what the client asks for.
	model string
}

func startWatchedFleet(t *testing.T) *watchedFleet {
	if *healthyFor == 0 {
		t.Skip("run make test-alerts")
	}
	t.Parallel()
	binary := program(t, "prometheus", "apt install prometheus")
	f := &watchedFleet{t: t, controls: addresses(t, 2), noStart: t.TempDir(), backups: t.TempDir(), model: "chat"}

	// Fleets that run side by side cannot share the default ports of their servers.
	servers := addresses(t, 2)
	const script = `test ! -e "$0/$` + hostVariable + `" && exec "$@" -models chat -http $HTTP -control $CONTROL`
	model := object{
		"preset":        "vllm",
		"verbatim":      true,
		"allow_exposed": true,
		"model":         "chat",
		"command":       []string{"sh", "-c", script, f.noStart, enginePath},
	}
	perHost := func(host int) object {
		env := object{"HTTP": servers[host], "CONTROL": f.controls[host]}
		return object{"target": "http://" + servers[host], "env": env}
	}
	f.upFleet = startUpModels(t, object{"backup_to": f.backups}, map[string]object{"chat": model}, perHost)
	f.awaitReady(t)

	rules := read(t, monitoringDir+"alerts.yaml")
	targets := read(t, filepath.Join(f.dir, "prometheus-targets.yaml"))
	f.prom = startPrometheus(t, binary, addresses(t, 1)[0], rules, targets, 15*time.Second)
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

// requestUntil sends a request each second until a query has a result.
func (f *watchedFleet) requestUntil(query string, timeout time.Duration) {
	f.t.Helper()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	eventuallyWithin(f.t, timeout, "a result from Prometheus", func() error {
		err := f.prom.query(query)
		if err != nil {
			_ = f.complete(f.key, f.model, 3*time.Second) // the metrics show what happened
			<-tick.C
		}
		return err
	})
}

// awaitHealthy waits until Prometheus has seen each node twice, and a standby.
func (f *watchedFleet) awaitHealthy() {
	f.t.Helper()
	f.requestUntil(`count(sum_over_time(hastate_ready[1m]) >= 2) == 5`, noticeTimeout)
	f.requestUntil(`hastate_group_eligible_standbys == 1`, noticeTimeout)
}

// alertDelays returns the "for" of each shipped alert, by its name without the common prefix.
func alertDelays(t *testing.T) map[string]time.Duration {
	var file struct {
		Groups []struct {
			Rules []struct {
				Alert string
				For   time.Duration
			}
		}
	}
	if err := yaml.Unmarshal([]byte(read(t, monitoringDir+"alerts.yaml")), &file); err != nil {
		t.Fatal(err)
	}
	delays := map[string]time.Duration{}
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			delays[strings.TrimPrefix(rule.Alert, "Hastate")] = rule.For
		}
	}
	return delays
}

// firing returns a selector that has a sample while an alert fires.
func firing(name string) string {
	return fmt.Sprintf(`ALERTS{alertname="Hastate%s", alertstate="firing"}`, name)
}

func TestAlerts_NoneFiresOnAHealthyFleet(t *testing.T) {
	f := startWatchedFleet(t)
	f.prom.await(`hastate_group_eligible_standbys == 1`)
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
	for name := range alertDelays(t) {
		if err := f.prom.query("absent_over_time(" + firing(name) + "[1w])"); err != nil {
			t.Errorf("%s has fired: %v", name, err)
		}
	}
	t.Logf("%d served and %d stray requests in %v", served, stray, *healthyFor)
}

func TestAlerts_EachHasAFault(t *testing.T) {
	provoked := map[string]bool{}
	for _, fault := range alertFaults {
		for _, name := range fault.alerts {
			provoked[name] = true
		}
	}
	got := slices.Sorted(maps.Keys(provoked))
	want := slices.Sorted(maps.Keys(alertDelays(t)))
	if !slices.Equal(got, want) {
		t.Errorf("alertFaults provokes\n%v\nbut the shipped alerts are\n%v", got, want)
	}
}

func TestAlerts_FireInTheirFaults(t *testing.T) {
	t.Parallel()
	delays := alertDelays(t)
	for _, fault := range alertFaults {
		t.Run(fault.name, func(t *testing.T) {
			f := startWatchedFleet(t)
			f.awaitHealthy()
			for _, name := range fault.alerts {
				f.requestUntil(fmt.Sprintf(`absent(ALERTS{alertname="Hastate%s"})`, name), noticeTimeout)
			}

			began := time.Now()
			fault.inject(f)
			for _, name := range fault.alerts {
				f.requestUntil(firing(name), delays[name]+noticeTimeout)
				t.Logf("%s fires within %v", name, time.Since(began).Round(time.Second))
			}
		})
	}
}

func TestAlerts_EachPanelHasData(t *testing.T) {
	f := startWatchedFleet(t)
	f.awaitHealthy()

	// Some panels show only outages.
	f.breakAllStarts()
	f.requestUntil(`rate(hastate_gate_held_seconds_count[1m]) > 0`, noticeTimeout)
	if err := os.RemoveAll(f.noStart); err != nil {
		t.Fatal(err)
	}

	queries := dashboardQueries(t)
	for _, query := range queries {
		f.requestUntil(query, noticeTimeout)
	}
	t.Logf("all %d queries of the dashboard have data", len(queries))
}
