// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
)

const monitoringDir = "../../deploy/monitoring/"

func TestMonitoring_RuleUnitTests(t *testing.T) {
	t.Parallel()
	promtool := program(t, "promtool", "apt install prometheus")
	for _, args := range [][]string{
		{"check", "rules", monitoringDir + "alerts.yaml"},
		{"test", "rules", monitoringDir + "alerts_test.yaml"},
	} {
		if r := runProgram(t, nil, promtool, args...); r.code != 0 {
			t.Error(r)
		}
	}
}

// TestMonitoring_Prometheus has a real Prometheus watch a cluster lose its primary's host, and then
// all nodes.
func TestMonitoring_Prometheus(t *testing.T) {
	t.Parallel()
	binary := program(t, "prometheus", "apt install prometheus")
	at, backups := addresses(t, 4), t.TempDir()
	gates := map[string]string{"n1": at[0], "n2": at[1], "n3": at[2]}
	c := newCluster(t, options{models: true, nodeArgs: func(id string) []string {
		return []string{"--gate-listen", gates[id], "--backup-to", backups}
	}})
	targets := fmt.Sprintf("- targets: [%q, %q, %q]", c.hosts[0].web, c.hosts[1].web, c.hosts[2].web)
	prom := startPrometheus(t, binary, at[3], promptRules(t), targets, time.Second)
	prom.await(`count(hastate_group_failover_seconds_count{cause="lease_expired"}) == 3`)
	prom.await(`hastate_group_eligible_standbys == 2`)
	prom.await(`hastate_failure_tolerance == 1`)
	// The victim's last rate must not hide the outage.
	prom.await(`count(irate(hastate_group_no_primary_seconds_total[3m])) == 3`)
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}

	// The pause keeps the outage open until Prometheus has seen it.
	eventually(t, "a pause", func() error { return exitError(h.run("group", "pause", "default")) })
	victim, epoch := c.serving(0)
	gate := gates[c.but(victim)[0].id]
	kill(t, victim.node, victim.model)
	eventually(t, "a held request", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = chatThrough(ctx, gate) // there is no primary
		return prom.query(`hastate_gate_held_seconds_count > 0`)
	})
	prom.awaitAlert("HastateMemberDown", `peer="`+victim.id+`"`)
	prom.awaitAlert("HastateNoFailureTolerance", "")
	prom.awaitAlert("HastateNoPrimary", `group="default"`)
	eventually(t, "a resume", func() error { return exitError(h.run("group", "resume", "default")) })
	c.serving(epoch)
	prom.await(`hastate_group_failover_seconds_count{cause=~"lease_expired|instance_failed"} > 0`)
	prom.await(`absent(ALERTS{alertname="HastateNoPrimary"})`)

	for _, query := range dashboardQueries(t) {
		eventually(t, "data for the dashboard", func() error {
			_, _ = chatThrough(t.Context(), gate) // the query shows whether it worked
			return prom.query(query)
		})
	}
	// Unit tests cannot tell that a rule names a metric that does not exist.
	notHere := regexp.MustCompile(`^hastate_(cluster|child_failed|node_drained|(client_)?certificate_expir\w+)$`)
	for _, name := range regexp.MustCompile(`hastate_\w+`).FindAllString(read(t, monitoringDir+"alerts.yaml"), -1) {
		if !notHere.MatchString(name) {
			prom.await("last_over_time(" + name + "[5m])")
		}
	}

	for _, h := range c.but(victim) {
		kill(t, h.node)
	}
	prom.awaitAlert("HastateClusterDown", "")
}

func exitError(r result) error {
	if r.code != 0 {
		return fmt.Errorf("%v", r)
	}
	return nil
}

// dashboardQueries returns the queries of all panels, with Grafana's variables filled in.
func dashboardQueries(t *testing.T) (queries []string) {
	var dashboard struct {
		Panels []struct {
			Type, Title string
			Targets     []struct{ Expr string }
		}
	}
	err := json.Unmarshal([]byte(read(t, monitoringDir+"grafana-dashboard.json")), &dashboard)
	if err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("the dashboard has no panels: %v", err)
	}
	for _, panel := range dashboard.Panels {
		if panel.Type != "row" && len(panel.Targets) == 0 {
			t.Errorf("panel %q has no query", panel.Title)
		}
		for _, target := range panel.Targets {
			if !strings.Contains(target.Expr, `hastate_cluster="$cluster"`) {
				t.Errorf("panel %q mixes clusters: %s", panel.Title, target.Expr)
			}
			queries = append(queries,
				strings.NewReplacer("$cluster", "test", "$__rate_interval", "10m").Replace(target.Expr))
		}
	}
	return queries
}

type prometheusServer struct {
	t       *testing.T
	address string
	process *proc.Process
	// dir has prometheus.yaml.
	dir string
}

// promptRules returns the shipped rules without their "for" delays, which the unit tests cover.
func promptRules(t *testing.T) string {
	return regexp.MustCompile(`(?m)^ +for: .*\n`).ReplaceAllString(read(t, monitoringDir+"alerts.yaml"), "")
}

// startPrometheus runs Prometheus as the manual says. targets is the text of a targets file.
func startPrometheus(t *testing.T, binary, address, rules, targets string, interval time.Duration) prometheusServer {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"alerts.yaml":  rules,
		"targets.yaml": targets,
		"prometheus.yaml": fmt.Sprintf(`
global: {scrape_interval: %dms, evaluation_interval: %dms}
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: hastate
    file_sd_configs: [{files: [targets.yaml]}]
    relabel_configs: [{target_label: hastate_cluster, replacement: test}]
`, interval.Milliseconds(), interval.Milliseconds()/2),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p := start(t, proc.Spec{Name: "prometheus", Path: binary, Args: []string{
		"--config.file", filepath.Join(dir, "prometheus.yaml"), "--storage.tsdb.path", filepath.Join(dir, "data"),
		"--web.listen-address", address,
	}})
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("--- prometheus ---\n%s", p.Tail())
		}
	})
	return prometheusServer{t: t, address: address, process: p, dir: dir}
}

// query returns nil if expr has a result other than NaN.
func (p prometheusServer) query(expr string) error {
	req, err := http.NewRequestWithContext(
		within(p.t),
		http.MethodGet,
		"http://"+p.address+"/api/v1/query?query="+url.QueryEscape(expr),
		nil,
	)
	if err != nil {
		return err
	}
	resp, err := fresh.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var reply struct {
		Error string
		Data  struct{ Result []struct{ Value [2]any } }
	}
	if err := json.NewDecoder(resp.Body).Decode(&reply); err != nil {
		return err
	}
	for _, sample := range reply.Data.Result {
		if sample.Value[1] != "NaN" {
			return nil
		}
	}
	return fmt.Errorf("%s returned no data: %+v", expr, reply)
}

func (p prometheusServer) await(expr string) {
	p.t.Helper()
	eventually(p.t, "a result from Prometheus", func() error { return p.query(expr) })
}

func (p prometheusServer) awaitAlert(name, labels string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`ALERTS{alertname=%q, alertstate="firing", hastate_cluster="test", %s}`, name, labels))
}
