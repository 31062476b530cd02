// SPDX-License-Identifier: Apache-2.0

//go:build kubernetes

package kubernetes

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	inCluster = flag.Bool("cluster", false, "set by run.sh: kubectl and helm reach a cluster that this test may change")
	only      = flag.String("steps", "",
		"steps to run, comma-separated (default: all); those before from-release need install")
)

func TestKubernetes(t *testing.T) {
	if !*inCluster {
		t.Skip("needs its own cluster: run make test-kubernetes")
	}
	r := &release{}
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"install", r.install},
		{"delete-primary", r.deletePrimary},
		{"delete-all", r.deleteAll},
		{"upgrade", r.rollingUpgrade},
		{"restart", r.restart},
		{"dead-servers", r.deadServers},
		{"scale", r.scale},
		{"scale-again", r.scaleAgain},
		{"rollback", r.rollback},
		{"lose-volume", r.loseVolume},
		{"from-release", r.fromRelease},
		{"witness", r.witness},
		{"custom-resources", customResources},
		{"example-server", exampleServer},
	} {
		if *only != "" && !slices.Contains(strings.Split(*only, ","), step.name) {
			continue
		}
		if !t.Run(step.name, step.run) {
			nodeLogs := []string{"logs", "-l", "statefulset.kubernetes.io/pod-name", "--prefix", "--tail", "100"}
			for _, args := range [][]string{
				{"get", "pods,pvc,jobs", "-o", "wide"},
				{"events", "--types", "Warning"},
				updaterLog,
				nodeLogs,
				hactl("status"),
				hactl("history"),
			} {
				out, err := try(t, "", "kubectl", args...)
				t.Logf("kubectl %v: %v\n%s", args, err, out)
			}
			return
		}
	}
}

const backupClaim = `{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"},
  "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}`

// statedChoices are the values that this chart needs besides values.yaml.
const statedChoices = "service.open=true,backup.unencrypted=true"

func (r *release) install(t *testing.T) {
	t.Helper()
	*r = release{}
	r.installChart(t, chart, "--set", statedChoices)
}

// installChart replaces the release and its data.
func (r *release) installChart(t *testing.T, dir string, args ...string) {
	t.Helper()
	run(t, "helm", "uninstall", "llm", "--ignore-not-found")
	run(t, "kubectl", "delete", "jobs,pods,pvc,secrets", "--all", "--now")
	run(t, "kubectl", "create", "secret", "generic", "api-keys", "--from-literal", "keys=test: "+apiKey)
	run(t, "kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
	if _, err := try(t, backupClaim, "kubectl", "create", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	// Create the Secret with the commands that the chart prints.
	_, commands, _ := strings.Cut(
		run(t, "helm", append([]string{"install", "llm", dir, "-f", "values.yaml"}, args...)...),
		"If it does not exist yet:",
	)
	run(t, "sh", "-ec", `cd "$0"`+commands, t.TempDir())
	r.url = "http://" +
		run(t, "kubectl", "get", "service", "llm", "-o", "jsonpath={.spec.clusterIP}:{.spec.ports[0].port}")
	r.settled(t, 3)
	run(t, "kubectl", hactl("session", "put", "kept", "written before the first restart")...)
	run(t, "kubectl", hactl("backup", "now")...)
	run(t, "kubectl", hactl("backup", "verify")...)
}

func wantSession(t *testing.T) {
	t.Helper()
	got := run(t, "kubectl", hactl("session", "get", "kept", "--value")...)
	if !strings.Contains(got, "written before the first restart") {
		t.Errorf("the session is %q", got)
	}
}

func evict(t *testing.T, pod string) error {
	t.Helper()
	_, err := try(t, fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, pod),
		"kubectl", "create", "--raw", "/api/v1/namespaces/default/pods/"+pod+"/eviction", "-f", "-")
	return err
}

func (r *release) deletePrimary(t *testing.T) {
	t.Helper()
	before := r.settled(t, 3)
	r.underLoad(t, func() {
		deleteObjects(t, "pod", before)
		other := map[bool]string{true: "llm-1", false: "llm-0"}[before == "llm-0"]
		if err := evict(t, other); err == nil || !strings.Contains(err.Error(), "disruption budget") {
			t.Errorf("evicting a second pod: %v", err)
		}
		if after := r.settled(t, 3); after == before {
			t.Errorf("%s is still the primary", after)
		}
	})
	wantRemovals(t, 0)
}

func (r *release) deleteAll(t *testing.T) {
	t.Helper()
	before := pods(t, ".status.podIP")
	deleteObjects(t, "pods", "-l", selector)
	start := time.Now()
	r.settled(t, 3)
	after := pods(t, ".status.podIP")
	t.Logf("moved from %v to %v, and all were ready after %v", before, after, time.Since(start).Round(time.Second))
	if slices.ContainsFunc(after, func(ip string) bool { return slices.Contains(before, ip) }) {
		t.Error("a pod got one of the old addresses")
	}
	wantSession(t)
	wantRemovals(t, 0)
}

func (r *release) rollingUpgrade(t *testing.T) {
	t.Helper()
	before := pods(t, ".metadata.uid")
	r.underLoad(t, func() {
		upgrade(t, "--set", "config.log.format=json")
		r.settled(t, 3)
	})
	if slices.ContainsFunc(pods(t, ".metadata.uid"), func(uid string) bool { return slices.Contains(before, uid) }) {
		t.Error("a pod was not replaced")
	}
	wantRemovals(t, 0)
}

// scale goes from 3 to 5 to 3. A pod that leaves is both the primary and the Raft leader.
func (r *release) scale(t *testing.T) {
	t.Helper()
	before := pods(t, ".metadata.uid")
	r.underLoad(t, func() {
		upgrade(t, "--set", "replicas=5")
		r.settled(t, 5)
		run(t, "kubectl", hactl("switchover", "--to", "llm-4")...)
		run(t, "kubectl", hactl("leader", "transfer", "--to", "llm-4")...)
		upgrade(t, "--set", "replicas=3")
		r.settled(t, 3)
	})
	if after := pods(t, ".metadata.uid"); !slices.Equal(after, before) {
		t.Errorf("scaling restarted pods: %v, then %v", before, after)
	}
	wantRemovals(t, 2)
	wantSession(t)
}

// scaleAgain reuses the names of removed members, and then scales down while it restarts all pods.
// With five voters, that would leave two running.
func (r *release) scaleAgain(t *testing.T) {
	t.Helper()
	r.underLoad(t, func() {
		upgrade(t, "--set", "replicas=5")
		r.settled(t, 5)
		upgrade(t, "--set", "replicas=3", "--set", "config.log.level=INFO")
		r.settled(t, 3)
	})
	wantSession(t)
}

// rollback scales down, but only while the pods that remain are healthy.
func (r *release) rollback(t *testing.T) {
	t.Helper()
	revision := fmt.Sprint(dig(run(t, "helm", "get", "metadata", "llm", "-o", "yaml"), "revision"))
	r.underLoad(t, func() {
		upgrade(t, "--set", "replicas=5")
		r.settled(t, 5)
		crashServer(t, "llm-1")
		wantUnready(t, "llm-1")
		if _, err := try(t, "", "helm", "rollback", "llm", revision); err == nil {
			t.Fatal("scaled down although a remaining server is dead")
		}
		if log := run(t, "kubectl", "logs", "job/llm-prepare"); !strings.Contains(log, "llm-1 would remain") {
			t.Errorf("the hook said: %s", log)
		}
		deleteObjects(t, "pod", "llm-1")
		r.settled(t, 5)
		run(t, "helm", "rollback", "llm", revision, "--wait")
		r.settled(t, 3)
	})
}

// customResources has the API server validate what no controller or GPU here could run.
func customResources(t *testing.T) {
	t.Helper()
	run(t, "kubectl", "create", "-f", os.Getenv("WORK")+"/state/crds")
	run(t, "kubectl", "wait", "--for", "condition=Established", "crd", "--all")
	objects := run(t, "helm", "template", "vllm", chart, "-f", chart+"/values-vllm.yaml", "--set",
		"tls.mode=certManager,serviceMonitor.enabled=true")
	out, err := try(t, objects, "kubectl", "create", "--dry-run=server", "--validate=strict", "-f", "-")
	if err != nil {
		t.Error(err)
	} else if strings.Count(out, "cert-manager.io/") != 4 || !strings.Contains(out, "servicemonitor") {
		t.Errorf("validated only:\n%s", out)
	}
}

// loseVolume follows the manual: the empty pod is refused until its member is removed. An upgrade
// meanwhile stops no second voter, and completes afterward.
func (r *release) loseVolume(t *testing.T) {
	t.Helper()
	r.underLoad(t, func() {
		deleteObjects(t, "pvc/data-llm-1", "pod/llm-1")
		eventually(t, func() error {
			log, err := try(t, "", "kubectl", "logs", "llm-1", "-c", "server")
			if err == nil && !strings.Contains(log, "hactl member remove llm-1") {
				err = fmt.Errorf("the empty pod was not refused: %s", log)
			}
			return err
		})
		wantKept(t, []string{"llm-0", "llm-2"}, func() {
			startUpgrade(t, "--set", "podAnnotations.step=pod-down")
			wantHalted(t, "llm-1")
		})
		run(t, "kubectl", hactl("member", "remove", "llm-1", "--yes")...)
		deleteObjects(t, "pod", "llm-1") // skips the restart backoff
		awaitUpdate(t)
		r.settled(t, 3)
	})
	wantSession(t)
}

// exampleServer installs the chart's default server, in plaintext.
func exampleServer(t *testing.T) {
	t.Helper()
	run(t, "helm", "uninstall", "llm", "--wait")
	run(t, "kubectl", "get", "pvc", "data-llm-0", "data-llm-1")
	run(
		t,
		"helm",
		"install",
		"demo",
		chart,
		"--wait",
		"--timeout",
		"3m",
		"--set",
		"service.open=true,tls.mode=none,antiAffinity.mode=preferred,server.resources.requests.cpu=100m,server.resources.requests.memory=256Mi",
		"--set",
		"image.repository=localhost/hastate,image.tag=test,image.pullPolicy=Never",
	)
	url := "http://" +
		run(t, "kubectl", "get", "service", "demo", "-o", "jsonpath={.spec.clusterIP}:{.spec.ports[0].port}")
	eventually(t, func() error { return complete(t.Context(), newClient(false), url) })
	run(t, "kubectl", "exec", "demo-0", "-c", "server", "--", "/hastate/hactl", "switchover")
}
