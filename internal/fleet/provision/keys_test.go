// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

const keyA, keyB = "Zm9vYmFy/0JhcjEy+zQ1Ng==", "sk-5f0c2a9be47d41c8a3"

func planError(t *testing.T, dir, text string) string {
	t.Helper()
	put(t, dir, FleetFile, text)
	_, err := NewPlan(Request{Dir: dir})
	return fmt.Sprint(err)
}

func printed(p *Plan) string { return fmt.Sprint(p.Changes, p.Warnings) }

func TestKeys_ReferencesAndOptions(t *testing.T) {
	dir := memdir.New(t)
	t.Setenv("CI_KEY", keyA+"\n")
	put(t, dir, "web.txt", "\ufeff"+keyB+"\r\n")
	apply(t, dir, twoModels)
	old := strings.TrimSpace(get(dir, ClientKeyFile))
	p := apply(t, dir, twoModels+`keys:
  ci: {env: CI_KEY, models: [chat, embed], rate: 100 / min, concurrent: 4}
  web: [{file: web.txt}, {value: client_key_openwebui}]
`)
	got, want := get(dir,
		"w/client-keys"), keysHeader+"ci: "+keyA+" groups=chat,embed rate=100/min concurrent=4\nweb: "+keyB+
		"\nweb: client_key_openwebui\n"
	if got != want {
		t.Errorf("the gates get:\n%s", got)
	}
	expect(t, printed(p), "+ ci:(hidden) groups=chat,embed", "client-key will stop working", "!"+keyA, "!"+keyB,
		"!"+old)
	current, earlier := p.ClientKeys()
	if !maps.Equal(earlier, apikeys.ClientKeys{apikeys.Hash(old): "default"}) ||
		len(current) != 3 ||
		current[apikeys.Hash(keyA)] != "ci" {
		t.Errorf("current %v, earlier %v", current, earlier)
	}
	for entry, want := range map[string]string{
		"{env: UNSET_KEY}":               "UNSET_KEY is empty or not set",
		"{env: $CI_KEY}":                 "without $",
		"{file: missing}":                "no such file",
		"{env: CI_KEY, models: [qwen3]}": "use chat, embed",
		"{env: CI_KEY, models: []}":      "the list is empty",
		"{env: CI_KEY, model: chat}":     `"model" is not known`,
		"{env: CI_KEY, rate: 5}":         "invalid rate",
		"{env: CI_KEY, concurrent: 0}":   "1 or more",
		"{models: [chat]}":               "its keys",
		"[{env: CI_KEY, file: web.txt}]": "{env: NAME} or {file: PATH}",
		"[{env: CI_KEY}, " + keyA + "]":  "already listed",
	} {
		expect(t, planError(t, dir, twoModels+"keys:\n  app: "+entry), "line 11: keys.app", want, "!"+keyA)
	}
}

func TestKeys_APathIsNeverAKey(t *testing.T) {
	dir := memdir.New(t)
	put(t, dir, "TheKeyOfTheApplication", keyA)
	for _, item := range []string{
		"prod/client-key-app", "client-key-app.txt", "client_key_openwebui", "Client-Key-Openwebui",
		"os.environ/APP_API_KEY", "OPENWEBUI_API_KEY",
		"secrets/production/app", "Secrets/Prod/app_key", "application-secret.key", "./client-key-app", "/etc/keys/app",
		"${APP_KEY}", "env:APP_KEY", "TheKeyOfTheApplication",
	} {
		expect(t, planError(t, dir, twoModels+"keys: {app: ['"+item+"']}"), "looks like a path or a variable", "!"+item)
	}
	for _, key := range []string{
		keyA, keyB, "6F1C0B9E52D7A4C38E90", "correct-horse-battery", "hf_AbCdEf0123456789_x",
		"eyJhbGciOi.eyJzdWIi.SflKxwRJ",
	} {
		expect(t, planError(t, dir, twoModels+"keys: {app: ['"+key+"']}"), "<nil>")
	}
	// Clients may already send such a text.
	apply(t, dir, twoModels+"keys: {app: [{value: prod/client-key-app}]}")
	expect(t, printed(apply(t, dir, twoModels+"keys: {app: [prod/client-key-app]}")), "can be guessed",
		"!prod/client-key-app")
	expect(t, get(dir, "a/client-keys"), "app: prod/client-key-app\n")
}

func TestSecrets_AreNotPrintedOrWrittenBack(t *testing.T) {
	dir := memdir.New(t)
	t.Setenv("TOKEN", "hf_first{port}")
	put(t, dir, "password", "it's secret\n")
	text := strings.Replace(
		twoModels,
		"    gpus:",
		"    env: {HF_TOKEN: {env: TOKEN}, OTHER: '${TOKEN}'}\n"+
			"    per_host: {b: {env: {PASSWORD: {file: password}}}}\n    gpus:",
		1,
	)
	expect(t, printed(apply(t, dir, text)), "$ in the value of OTHER is not expanded", "!HF_TOKEN")
	expect(t, get(dir, "b/chat-gpu0/node.env"), "HF_TOKEN='hf_first{port}'\n", `PASSWORD='it'"'"'s secret'`,
		"OTHER='${TOKEN}'")

	t.Setenv("TOKEN", "hf_second")
	p := apply(
		t,
		dir,
		strings.Replace(
			text,
			"vllm serve /m",
			"HF_TOKEN=hush1 vllm serve /m --api-key hush2 'hush 3' --hf-token=hush4 --max-num-batched-tokens 512",
			1,
		),
	)
	expect(
		t,
		printed(p),
		"+ HF_TOKEN=(hidden)",
		"serve, /m, --api-key, (hidden), --hf-token=(hidden)",
		"512",
		"!hush",
		"!hf_second",
		"!hf_first",
	)

	run(t, Request{Dir: dir, Hosts: []string{"c"}, Replace: "b"})
	expect(t, get(dir, FleetFile), "{file: password}", "{env: TOKEN}", "!secret", "!hf_second")
	expect(t, get(dir, "c/chat-gpu0/node.env"), "s secret")

	t.Setenv("TOKEN", "")
	expect(t, planError(t, memdir.New(t), text), "line 8: models.chat.env.HF_TOKEN: the variable TOKEN is empty")
}

func TestGateTLS(t *testing.T) {
	dir, company := memdir.New(t), memdir.New(t)
	if _, err := pki.Init(company, 10*year); err != nil {
		t.Fatal(err)
	}
	_, err := pki.Issue(company, pki.Request{Name: "llm.example.com", Role: auth.Node, ValidFor: year / 100})
	if err != nil {
		t.Fatal(err)
	}
	setting := func(key string) string {
		return fmt.Sprintf("gate_tls: {cert: %s/llm.example.com.pem, key: %s}\n", company, filepath.Join(company, key))
	}
	expect(t, planError(t, dir, twoModels+setting("ca.key")), "line 10: gate_tls:", "with the key")
	expect(t, planError(t, dir, twoModels+"gate_tls: {cert: a}"), "both cert and key")
	p := apply(t, dir, twoModels+setting("llm.example.com.key"))
	if get(dir, "w/"+gateKeyFile) != get(company, "llm.example.com.key") || p.URL() != "https://llm.example.com:8443" {
		t.Errorf("the URL is %s, or the host lacks the key", p.URL())
	}
	expect(t, printed(p), "valid only until")
	expect(t, get(dir, "w/hanode.yaml"), "  tls: {cert: "+gateCertFile+", key: "+gateKeyFile+"}", "\ntls: {cert: w.pem")
	expect(t, get(dir, "a/chat-gpu0/hanode.yaml"), "!"+gateCertFile)
	expect(t, printed(apply(t, dir, twoModels)), "!PRIVATE")
	expect(t, get(dir, "w/hanode.yaml")+get(dir, "w/"+gateKeyFile), "!"+gateCertFile, "!PRIVATE")
}

func TestGateBundle_ListsTheCurrentHosts(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	cert := get(dir, "app-gate/gate.pem")
	put(t, dir, "app-gate/gate.yaml", get(dir, "app-gate/gate.yaml")+"access_log: true\n")
	expect(t, printed(run(t, Request{Dir: dir, Hosts: []string{"c"}, Replace: "a"})), "new members")
	expect(t, get(dir, "app-gate/gate.yaml"), `members: ["b:7001", "c:7001", "w:7001"]`, "access_log: true")
	if get(dir, "app-gate/gate.pem") != cert {
		t.Error("the certificate has changed")
	}
	put(t, dir, "app-gate/gate.yaml", "members: [proxy:443]\n")
	expect(t, printed(run(t, Request{Dir: dir, Hosts: []string{"d"}, Replace: "b"})), "were edited by hand")
	expect(t, get(dir, "app-gate/gate.yaml"), "proxy:443")
}

func TestKeys_ARemovedKeyFileDoesNotComeBack(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels)
	old := strings.TrimSpace(get(dir, ClientKeyFile))
	apply(t, dir, twoModels+"keys: {app: client-key-app}\n")

	// Without keys, the file has the default key again.
	expect(t, printed(apply(t, dir, twoModels)), "client-key gets a new key", "{file: replaced/client-key.1}")
	expect(t, get(dir, "w/client-keys"), "default: "+get(dir, ClientKeyFile), "!"+old)

	apply(t, dir, twoModels+"keys: {app: {file: replaced/client-key.1}}\n")
	expect(t, get(dir, "w/client-keys"), "app: "+old)
}

func TestKeys_AnEmptyListIsRefused(t *testing.T) {
	dir := memdir.New(t)
	apply(t, dir, twoModels+"keys:\n  default: [client-key]\n")
	for _, empty := range []string{"keys:\n", "keys: {}\n", "keys:\n#  default: [client-key]\n"} {
		put(t, dir, FleetFile, twoModels+empty)
		_, err := NewPlan(Request{Dir: dir})
		if err == nil {
			t.Fatalf("%q keeps the key valid", empty)
		}
		expect(t, err.Error(), "'keys: {default: [client-key-2]}'")
	}
}
