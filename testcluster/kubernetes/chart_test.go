// SPDX-License-Identifier: Apache-2.0

//go:build kubernetes

package kubernetes

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"filippo.io/age"
	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
)

// manifests are the rendered objects by KIND/NAME.
type manifests map[string]any

const (
	withKeys = "service.apiKeysSecretName=api-keys"
	stateful = "server.image=a,server.command={app},server.instance.kind=grpc,server.instance.group=notes," +
		"server.instance.target=127.0.0.1:9101,server.instance.address=127.0.0.1:8000"
)

func render(t *testing.T, flags string) manifests {
	t.Helper()
	args := []string{"template", "llm", chart, "--namespace", "ai", "--set", withKeys}
	out := run(t, "helm", append(args, strings.Fields(flags)...)...)
	all := manifests{}
	decoder := yaml.NewDecoder(strings.NewReader(out))
	for {
		var object any
		err := decoder.Decode(&object)
		if errors.Is(err, io.EOF) {
			return all
		}
		if err != nil {
			t.Fatal(err)
		}
		all[fmt.Sprintf("%v/%v", dig(object, "kind"), dig(object, "metadata.name"))] = object
	}
}

// dig follows a dotted path of keys and indexes, also into text that is YAML.
func dig(value any, path string) any {
	for key := range strings.SplitSeq(path, ".") {
		if text, ok := value.(string); ok {
			value = nil
			_ = yaml.Unmarshal([]byte(text), &value) // other text has no keys
		}
		switch v := value.(type) {
		case map[string]any:
			value = v[key]
		case []any:
			value = nil
			if i, err := strconv.Atoi(key); err == nil && i < len(v) {
				value = v[i]
			}
		default:
			return nil
		}
	}
	return value
}

func (m manifests) get(objectAndPath string) any {
	object, path, _ := strings.Cut(objectAndPath, " ")
	return dig(m[object], path)
}

func (m manifests) list(objectAndPath string) []string {
	var words []string
	items, _ := m.get(objectAndPath).([]any)
	for _, item := range items {
		words = append(words, fmt.Sprint(item))
	}
	return words
}

const (
	pod     = "StatefulSet/llm spec.template.spec."
	server  = pod + "containers.0."
	config  = "StatefulSet/llm spec.template.metadata.annotations.hastate/config"
	witness = "StatefulSet/llm-witness spec.template."
	absent  = "<nil>"
	// stopSeconds is the gate's stop timeout, which includes the drain and the handoff, and the
	// margin for killing the model server.
	stopSeconds = max(150, hastate.MaxStopDrainMillis/1000+5) + 5
)

func TestChart_Lint(t *testing.T) {
	t.Parallel()
	run(t, "helm", "lint", "--strict", chart, "--set", withKeys)
	run(t, "helm", "lint", "--strict", chart, "-f", chart+"/values-vllm.yaml")
	run(t, "helm", "lint", "--strict", chart, "-f", chart+"/values-ollama.yaml")
}

// TestChart_Values also has hanode check each configuration, with a certificate for the chart's
// names.
func TestChart_Values(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	run(t, "go", "build", "-o", dir, "../../cmd/hanode", "../../cmd/hactl")
	run(t, dir+"/hactl", "cert", "init", "--dir", dir)
	issue := []string{"cert", "issue", "llm", "--role", "node", "--dir", dir}
	for _, name := range render(t, "--set tls.mode=certManager").list("Certificate/llm spec.dnsNames") {
		issue = append(issue, "--host", name)
	}
	run(t, dir+"/hactl", issue...)
	if err := os.WriteFile(dir+"/keys", []byte("test: "+apiKey), 0o600); err != nil {
		t.Fatal(err)
	}
	identity, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		flags string
		want  map[string]any
	}{
		"defaults": {"", map[string]any{
			pod + "terminationGracePeriodSeconds": 5 + stopSeconds + 10 + 5,
			pod + "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution.0.topologyKey": "kubernetes.io/hostname",
			pod + "volumes.2.secret.secretName":               "llm-tls",
			"PodDisruptionBudget/llm spec.maxUnavailable":     1,
			"Service/llm-nodes spec.publishNotReadyAddresses": true,
			"Job/llm-remove spec.template.spec.containers.0.command": "[/usr/local/bin/hactl member retire llm-3 " +
				"llm-4 llm-witness-0 --yes --timeout=255s]",
			"Job/llm-demote kind":     absent,
			"ServiceMonitor/llm kind": absent,
			"Certificate/llm kind":    absent,
			config + ".backup":        absent,
		}},
		"vllm": {"-f " + chart + "/values-vllm.yaml", map[string]any{
			server + "args.0":                                           "vllm",
			server + "securityContext.runAsNonRoot":                     true,
			config + ".instances.0.kind":                                "vllm",
			config + ".child.stop_timeout":                              "35s",
			pod + "terminationGracePeriodSeconds":                       5 + stopSeconds + 35 + 5,
			pod + "volumes.3.name":                                      "shm",
			server + "env.4.name":                                       "HOME",
			server + "env.5.name":                                       "USER",
			"StatefulSet/llm spec.volumeClaimTemplates.1.metadata.name": "models",
			config + ".gate.balance":                                    "spread",
			config + ".gate.warm":                                       true,
			config + ".gate.api_keys_file":                              "/etc/hanode/api-keys/keys",
		}},
		"ollama and a witness": {
			"-f " + chart + "/values-ollama.yaml --set runtimeClassName=nvidia,server.instance.group=chat",
			map[string]any{
				"ConfigMap/llm data.bootstrap-expect":                  3,
				pod + "runtimeClassName":                               "nvidia",
				"StatefulSet/llm-witness spec.volumeClaimTemplates.1":  absent,
				witness + "spec.runtimeClassName":                      absent,
				witness + "spec.tolerations":                           absent,
				witness + "spec.containers.0.resources.limits":         absent,
				"Job/llm-prepare spec.template.spec.containers.0.args": "[llm-2 llm-3 llm-4]",
			},
		},
		"assigned user": {
			"--set server.securityContext.runAsUser=null,podSecurityContext.fsGroup=null,enabled=true",
			map[string]any{
				pod + "initContainers.0.securityContext.runAsUser": absent,
				pod + "securityContext.fsGroup":                    absent,
				server + "env.4.name":                              "HOME",
				"Deployment/llm-updater spec.template.spec.containers.0.securityContext.runAsUser": absent,
			},
		},
		"root keeps its home": {
			"--set server.securityContext.runAsUser=0,server.securityContext.runAsNonRoot=false",
			map[string]any{
				pod + "initContainers.0.securityContext.runAsUser": 65532,
				server + "env.4.name":                              "HANODE_CHILD_HIDE",
				server + "env.5":                                   absent,
			},
		},
		"long responses": {"--set config.gate.stop_timeout=0.5h1m30s500ms", map[string]any{
			pod + "terminationGracePeriodSeconds":                      5 + stopSeconds - 150 + 1891 + 10 + 5,
			"Job/llm-remove spec.template.spec.containers.0.command.7": "--timeout=1996s",
		}},
		"no wait for responses": {
			"--set config.gate.stop_timeout=0",
			map[string]any{pod + "terminationGracePeriodSeconds": 5 + stopSeconds + 10 + 5},
		},
		"open gates": {"--set service.apiKeysSecretName=,service.open=true", map[string]any{
			config + ".gate.api_keys_file": absent,
		}},
		"exposed server": {"--set server.env[0].name=OLLAMA_HOST,server.env[0].value=0.0.0.0,server.allowExposed=true", nil},
		"ephemeral models": {"--set models.size=1Gi,models.ephemeral=true", map[string]any{
			"StatefulSet/llm spec.volumeClaimTemplates.1":                                   absent,
			pod + "volumes.5.ephemeral.volumeClaimTemplate.spec.resources.requests.storage": "1Gi",
		}},
		"shared models": {"--set models.existingClaim=weights", map[string]any{
			pod + "volumes.5.persistentVolumeClaim.claimName": "weights",
			server + "volumeMounts.6.mountPath":               "/models",
		}},
		"plain readiness": {
			"--set readinessProbe.httpGet.path=/readyz",
			map[string]any{server + "readinessProbe.httpGet.path": "/readyz?budget=true"},
		},
		"image of the last release": {
			"--set image.tag=0.8.0",
			map[string]any{"Deployment/llm-updater kind": "Deployment"},
		},
		"separate backup credentials": {
			"--set backup.s3.credentialsSecretName=s3,backup.s3.credentialsForBackupsOnly=true",
			map[string]any{
				server + "env.4.name": "HANODE_S3_CREDENTIALS_FILE",
			},
		},
		"five in plaintext": {
			"--set replicas=5,tls.mode=none,antiAffinity.mode=preferred,podDisruptionBudget.enabled=false",
			map[string]any{
				"ConfigMap/llm data.bootstrap-expect": 5,
				config + ".tls":                       absent,
				"PodDisruptionBudget/llm kind":        absent,
				pod + "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution": absent,
			},
		},
		"cert-manager and HTTPS": {"--set tls.mode=certManager,service.tlsSecretName=web", map[string]any{
			"Certificate/llm spec.issuerRef.name": "llm-ca",
			"Issuer/llm-ca spec.ca.secretName":    "llm-ca",
			"Certificate/llm spec.uris":           "[hastate://role/node]",
			config + ".allow_plaintext":           false,
			pod + "volumes.3.secret.secretName":   "web",
			"Certificate/llm-app-gate kind":       absent,
		}},
		"a stateful server's certificate": {"--set tls.mode=certManager," + stateful, map[string]any{
			"Certificate/llm-server spec.secretName": "llm-server",
			"Certificate/llm-server spec.uris":       "[hastate://role/app hastate://group/notes]",
		}},
		"a sidecar's certificate": {"--set tls.mode=certManager,tls.certManager.appGate=true", map[string]any{
			"Certificate/llm-app-gate spec.secretName":     "llm-app-gate",
			"Certificate/llm-app-gate spec.issuerRef.name": "llm-ca",
			"Certificate/llm-app-gate spec.uris":           "[hastate://role/gate]",
			"Certificate/llm-app-gate spec.usages":         "[digital signature client auth]",
		}},
		"own issuer": {
			"--set tls.mode=certManager,tls.secretName=nodes,tls.certManager.issuerRef.name=corp",
			map[string]any{
				"Certificate/llm spec.issuerRef.name": "corp", "Issuer/llm-ca kind": absent,
				"Certificate/llm spec.secretName": "nodes", pod + "volumes.2.secret.secretName": "nodes",
			},
		},
		"backups kept for 1w": {
			"--set backup.enabled=true,backup.existingClaim=b,backup.maxAge=1w,backup.unencrypted=true",
			map[string]any{config + ".backup.max_age": "1w"},
		},
		"backups kept for 1y": {
			"--set backup.enabled=true,backup.existingClaim=b,backup.maxAge=1y,backup.unencrypted=true",
			map[string]any{config + ".backup.max_age": "1y"},
		},
		"backups and monitoring": {
			"--set backup.enabled=true,backup.s3.url=s3://bucket/prod,backup.s3.endpoint=http://127.0.0.1:1,backup.s3.region=test,backup.s3.credentialsSecretName=s3," +
				"backup.recipients={" + identity.Recipient().String() + "}," +
				"backup.maxAge=30d,serviceMonitor.enabled=true,serviceMonitor.server=true,config.gate.resume=same,config.gate.limits.kept_bytes=134217728",
			map[string]any{
				config + ".backup.to":                                           "s3://bucket/prod",
				config + ".gate.resume":                                         "same",
				config + ".gate.protect":                                        true,
				pod + "volumes.3.secret.secretName":                             "s3",
				"ServiceMonitor/llm spec.endpoints.0.relabelings.0.replacement": "ai/llm",
				"ServiceMonitor/llm spec.endpoints.1.path":                      "/metrics/server",
				server + "env.4.name":                                           "AWS_SHARED_CREDENTIALS_FILE",
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := render(t, c.flags)
			for path, want := range c.want {
				if got := m.get(path); fmt.Sprint(got) != fmt.Sprint(want) {
					t.Errorf("%s is %v, want %v", path, got, want)
				}
			}
			checkConfig(t, m, dir)
		})
	}
}

// checkConfig runs hanode config check as the last pod would run hanode. dir has the binary and the
// certificates.
func checkConfig(t *testing.T, m manifests, dir string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "hanode.yaml")
	local := strings.NewReplacer(
		"/etc/hanode/config/hanode.yaml",
		file,
		"/var/lib/hanode",
		dir,
		"/etc/hanode/tls/ca.crt",
		dir+"/ca.pem",
		"/etc/hanode/tls/tls.crt",
		dir+"/llm.pem",
		"/etc/hanode/tls/tls.key",
		dir+"/llm.key",
		"/etc/hanode/gate-tls/tls.crt",
		dir+"/llm.pem",
		"/etc/hanode/gate-tls/tls.key",
		dir+"/llm.key",
		"/etc/hanode/api-keys",
		dir,
		"$(POD_NAME)",
		"llm-4",
		"$(POD_IP)",
		"127.0.0.1",
	)
	if err := os.WriteFile(file, []byte(local.Replace(fmt.Sprint(m.get(config)))), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test"}
	variables, _ := m.get(server + "env").([]any)
	for _, variable := range variables {
		name := fmt.Sprint(dig(variable, "name"))
		// The others name files and objects of the cluster, which the node would open.
		if dig(variable, "value") == "true" || name == "HANODE_CHILD_HIDE" || name == "HASTATE_TLS_CERT" {
			args = append(args, fmt.Sprint(name, "=", dig(variable, "value")))
		}
	}
	args = append(args, dir+"/hanode", "config", "check")
	for _, arg := range m.list(server + "command")[2:] {
		args = append(args, local.Replace(arg))
	}
	run(t, "env", append(args, "true", "textserver")...)
}

func TestChart_HidesTheNodesSecretsFromTheServer(t *testing.T) {
	t.Parallel()
	m := render(t, "--set service.tlsSecretName=web,config.child.hide={/more},"+
		"backup.s3.credentialsSecretName=s3,backup.s3.credentialsForBackupsOnly=true")
	hidden := ""
	variables, _ := m.get(server + "env").([]any)
	for _, variable := range variables {
		if dig(variable, "name") == "HANODE_CHILD_HIDE" {
			hidden = fmt.Sprint(dig(variable, "value"))
		}
	}
	paths := []string{"/more"}
	mounts, _ := m.get(server + "volumeMounts").([]any)
	for _, mount := range mounts {
		if path := fmt.Sprint(dig(mount, "mountPath")); strings.HasPrefix(path, "/etc/hanode/") {
			paths = append(paths, path)
		}
	}
	for _, path := range paths {
		if !strings.Contains(hidden, strconv.Quote(path)) {
			t.Errorf("%s is not in %s", path, hidden)
		}
	}
}

func TestChart_RestartsOnlyForConfiguration(t *testing.T) {
	t.Parallel()
	const template = "StatefulSet/llm spec.template"
	three := render(t, "").get(template)
	if !reflect.DeepEqual(three, render(t, "--set replicas=5").get(template)) {
		t.Error("scaling would restart the pods")
	}
	if reflect.DeepEqual(three, render(t, "--set config.log.level=debug").get(template)) {
		t.Error("a new configuration would not restart the pods")
	}
}

func TestChart_BadValues(t *testing.T) {
	t.Parallel()
	for set, want := range map[string]string{
		"replicas=4":           "replicas",
		"witness.enabled=true": "2 or 4 with witness.enabled",
		"replicas=2,witness.enabled=true,updater.enabled=false": "a witness needs the updater",
		"models.size=1Gi,models.existingClaim=a":                "only one of",
		"backup.s3.credentialsForBackupsOnly=true":              "needs backup.s3.credentialsSecretName",
		"image.tag=0.7.0":                                            "older than 0.8.0",
		"service.apiKeysSecretName=":                                 "--set service.open=true",
		"backup.enabled=true,backup.s3.url=s3://b":                   "--set backup.unencrypted=true",
		"server.env[0].name=OLLAMA_HOST,server.env[0].value=0.0.0.0": "--set server.allowExposed=true",
		"server.image=a,server.instance.kind=vllm,server.instance.target=b,server.command={vllm,--host,0.0.0.0}": "--host 0.0.0.0",
		stateful: "--set tls.serverSecretName=llm-server",
		stateful + ",tls.serverSecretName=llm-tls": "would make the model server an administrator",
		"replicaCount=5":                       "replicaCount",
		"tls.mode=off":                         "mode",
		"tls.certManager.issuerRef.name=a":     "unless tls.mode is certManager",
		"tls.certManager.appGate=true":         "unless tls.mode is certManager",
		"server.image=vllm":                    "server.image and server.command together",
		"server.stopTimeoutSeconds=30s":        "stopTimeoutSeconds",
		"server.image=a,server.command={b}":    "server.instance.kind",
		"backup.enabled=true":                  "exactly one of",
		"backup.s3.url=s3://bucket":            "without backup.enabled",
		"config.bootstrap_expect=1":            "config.bootstrap_expect is set by the chart",
		"config.gate.listen=:80":               "config.gate.listen is set by the chart",
		"fullnameOverride=1.llm":               "must start with a letter",
		`podLabels.app\.kubernetes\.io/name=x`: "selects the pods",
	} {
		if _, err := try(t, "", "helm", "template", "llm", chart, "--set", withKeys, "--set", set); err == nil {
			t.Errorf("--set %s was accepted", set)
		} else if _, message, _ := strings.Cut(err.Error(), "\n"); !strings.Contains(message, want) {
			t.Errorf("--set %s: %v, want %q", set, err, want)
		}
	}
}
