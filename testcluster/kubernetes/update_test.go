// SPDX-License-Identifier: Apache-2.0

//go:build kubernetes

package kubernetes

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
)

var updaterLog = []string{"logs", "-l", "app.kubernetes.io/component=updater", "--tail", "20"}

func awaitUpdate(t *testing.T) {
	t.Helper()
	run(t, "kubectl", "rollout", "status", "deployment/llm-updater", "--timeout", "5m")
}

func wantOutput(t *testing.T, want string, kubectl ...string) {
	t.Helper()
	eventually(t, func() error {
		out, err := try(t, "", "kubectl", kubectl...)
		if err == nil && !strings.Contains(out, want) {
			err = fmt.Errorf("kubectl %v lacks %q: %s", kubectl, want, out)
		}
		return err
	})
}

// wantHalted waits until the newest updater has replaced a pod and waits for it.
func wantHalted(t *testing.T, pod string) {
	t.Helper()
	updaters := strings.Fields(run(
		t,
		"kubectl",
		"get",
		"pods",
		"-l",
		"app.kubernetes.io/component=updater",
		"--sort-by",
		".metadata.creationTimestamp",
		"-o",
		"name",
	))
	wantOutput(t, "yet: "+pod+" or its model server is not ready", "logs", updaters[len(updaters)-1])
}

func wantUnready(t *testing.T, pod string) {
	t.Helper()
	run(t, "kubectl", "wait", "--for", "condition=Ready=false", "--timeout", patience.String(), "pod/"+pod)
}

// wantKept checks that the pods outlast a step, and that a drain could not evict them afterward.
func wantKept(t *testing.T, names []string, step func()) {
	t.Helper()
	get := append([]string{"get", "pods", "-o", "custom-columns=:.metadata.uid,:.metadata.deletionTimestamp"}, names...)
	before := run(t, "kubectl", get...)
	step()
	for _, name := range names {
		if err := evict(t, name); err == nil || !strings.Contains(err.Error(), "disruption budget") {
			t.Errorf("evicting %s: %v", name, err)
		}
	}
	if after := run(t, "kubectl", get...); after != before {
		t.Fatalf("one of %v was stopped: %s, then %s", names, before, after)
	}
}

func crashServer(t *testing.T, pod string) {
	t.Helper()
	ip := run(t, "kubectl", "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	// The server may exit before it responds.
	res, err := http.Post("http://"+ip+":8099/fault", "application/json", strings.NewReader(`{"crash": true}`))
	if err == nil {
		res.Body.Close()
	}
}

// deadServers: no drain takes the last working server, and a restart repairs the others first.
func (r *release) deadServers(t *testing.T) {
	t.Helper()
	primary := r.settled(t, 3)
	standbys := slices.DeleteFunc(pods(t, ".metadata.name"), func(name string) bool { return name == primary })
	r.underLoad(t, func() {
		wantKept(t, []string{primary}, func() {
			crashServer(t, standbys[0])
			crashServer(t, standbys[1])
			wantUnready(t, standbys[0])
			wantUnready(t, standbys[1])
		})
		// It has seen the dead servers.
		run(t, "kubectl", "wait", "--for", "condition=Available=false", "deployment/llm-updater")
		run(t, "kubectl", "rollout", "restart", "statefulset/llm")
		awaitUpdate(t)
		r.settled(t, 3)
	})
}

// restart uses the documented commands on a healthy release, whose updater is ready at first.
func (r *release) restart(t *testing.T) {
	t.Helper()
	awaitUpdate(t)
	before := pods(t, ".metadata.uid")
	r.underLoad(t, func() {
		run(t, "kubectl", "rollout", "restart", "statefulset,deployment", "-l", "app.kubernetes.io/instance=llm")
		awaitUpdate(t)
		if slices.ContainsFunc(pods(t,
			".metadata.uid"), func(uid string) bool { return slices.Contains(before, uid) }) {
			t.Error("rollout status succeeded before all pods were replaced")
		}
		r.settled(t, 3)
	})
}

// wantClaimsKept renders the release without a cluster and runs its hook, as Argo CD does. The
// values ask for other claims than the StatefulSet has.
func wantClaimsKept(t *testing.T) {
	t.Helper()
	values := run(t, "helm", "get", "values", "llm", "-o", "yaml")
	apply := func(template, set string, kubectl ...string) {
		objects, err := try(t, values, "helm", "template", "llm", chart, "-f", "-", "--set", set, "--show-only",
			"templates/"+template)
		if template == "updater.yaml" {
			hooks := slices.DeleteFunc(strings.Split(objects,
				"---\n"), func(object string) bool { return !strings.Contains(object, "helm.sh/hook") })
			objects = strings.Join(hooks, "---\n")
		}
		if err == nil {
			_, err = try(t, objects, "kubectl", append(kubectl, "-f", "-")...)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	apply("updater.yaml", "", "replace", "--force")
	run(t, "kubectl", "wait", "--for", "condition=Failed", "--timeout", patience.String(), "job/llm-prepare")
	log := run(t, "kubectl", "logs", "job/llm-prepare")
	_, advice, found := strings.Cut(log, "set these values: ")
	if !found {
		t.Fatalf("the hook said: %s", log)
	}
	advice = strings.Fields(advice)[0]
	apply("updater.yaml", advice, "replace", "--force")
	run(t, "kubectl", "wait", "--for", "condition=Complete", "--timeout", patience.String(), "job/llm-prepare")
	apply("statefulset.yaml", advice, "apply", "--dry-run=server")
}

// fromRelease upgrades the last release with its values: first the chart alone, then the image.
func (r *release) fromRelease(t *testing.T) {
	t.Helper()
	*r = release{}
	releasedChart := os.Getenv("WORK") + "/state/released/deploy/helm/hastate"
	r.installChart(t, releasedChart, "--set", "image.repository=localhost/released,"+statedChoices)

	// The chart knows the installed one by this label.
	run(t, "kubectl", "label", "--overwrite", "statefulset/llm", "app.kubernetes.io/version=0.7.0")
	_, err := try(t, "", "helm", "upgrade", "llm", chart, "--reuse-values")
	if err == nil || !strings.Contains(err.Error(), "older than 0.8.0") {
		t.Errorf("upgrading an older chart: %v", err)
	}
	// Helm must own the label again, or it refuses to change it.
	run(t, "helm", "upgrade", "llm", releasedChart, "--reuse-values", "--force-conflicts")

	r.underLoad(t, func() {
		upgrade(t)
		r.settled(t, 3)
		upgrade(t, "--set", "image.repository=localhost/hastate,models.size=1Gi,persistence.size=5Gi")
		r.settled(t, 3)
	})
	got := pods(t, ".spec.initContainers[0].image")
	if !slices.Equal(got, slices.Repeat([]string{"localhost/hastate:test"}, 3)) {
		t.Errorf("the images are %v", got)
	}
	run(t, "kubectl", "get", "deployment/llm-updater", "pvc/llm-0-models")
	wantClaimsKept(t)
	wantSession(t)
	_, err = try(t, "", "helm", "upgrade", "llm", chart, "--reuse-values", "--set", "fullnameOverride=other")
	if err == nil || !strings.Contains(err.Error(), "cannot change") {
		t.Errorf("renaming the release: %v", err)
	}
}

// witness has a cold standby. A bad update halts there, and the next one repairs it.
func (r *release) witness(t *testing.T) {
	t.Helper()
	*r = release{witnesses: 1}
	r.installChart(t, chart, "-f", "values-witness.yaml", "--set", statedChoices)
	run(t, "kubectl", "get", "pvc", "models-llm-0", "models-llm-1")
	primary := r.settled(t, 3)
	standby := map[string]string{"llm-0": "llm-1", "llm-1": "llm-0"}[primary]
	wantOutput(t, "vllm:num_requests_running", "get", "--raw",
		"/api/v1/namespaces/default/pods/"+primary+":7101/proxy/metrics/server")
	r.underLoad(t, func() {
		wantKept(t, []string{primary, "llm-witness-0"}, func() {
			startUpgrade(t, "--set", "server.command={/fakeengine,-no-such-flag},config.log.format=json")
			wantOutput(t, "exited during startup", "logs", standby, "-c", "server")
			wantHalted(t, standby)
		})
		upgrade(t, "-f", "values.yaml")
		r.settled(t, 3)
		upgrade(t, "--set", "replicas=3,witness.enabled=false")
		r.witnesses = 0
		r.settled(t, 3)
		run(t, "kubectl", "delete", "pvc", "data-llm-witness-0")
		upgrade(t, "--set", "replicas=2,witness.enabled=true")
		r.witnesses = 1
		r.settled(t, 3)
	})
	wantSession(t)
}
