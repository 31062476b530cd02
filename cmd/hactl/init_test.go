// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

const firstInit = "--dir prod --hosts a.test,b.test --witness w.test --preset llamacpp"

func inEmptyDir(t *testing.T) {
	t.Helper()
	t.Setenv("HACTL_CONFIG", filepath.Join(memdir.New(t), "config.yaml"))
	t.Chdir(memdir.New(t))
}

// serverConfig is the file of the first server that firstInit describes.
const serverConfig = "prod/a.test/default-1/hanode.yaml"

// runInit returns the output of init, and all files in the working directory afterward.
func runInit(t *testing.T, wantCode int, args string) (output string, files map[string]string) {
	t.Helper()
	code, stdout, stderr := runHere(t, nil, strings.Fields("init "+args)...)
	files = map[string]string{}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		files[filepath.ToSlash(path)] = string(data)
		return err
	})
	if code != wantCode || err != nil {
		t.Fatalf("init %s: exit code %d, %v: %s", args, code, err, stderr)
	}
	return stderr + stdout, files
}

func TestInit_Settings(t *testing.T) {
	inEmptyDir(t)
	err := os.WriteFile("aws", []byte("[default]\naws_access_key_id=test\naws_secret_access_key=test\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	out, files := runInit(t, exitOK,
		firstInit+
			" --backup-to s3://bucket/x --s3-endpoint http://127.0.0.1:1 --s3-credentials-file aws -- A=1 llama-server")
	for _, want := range []string{
		"protect: true", "api_keys_file:", "resume: always", "balance: spread", "warm: true", "recipients: [age1",
		"credentials_file:", `[env, A=1, llama-server, --port, "7302"]`,
	} {
		if config := files["prod/a.test/hanode.yaml"] + files[serverConfig]; !strings.Contains(config, want) {
			t.Errorf("no %q in:\n%s", want, config)
		}
	}
	for path, data := range files {
		if strings.Contains(path, ".test/") &&
			(strings.Contains(data, "AGE-SECRET") || data == files["prod/ca.key"] || data == files["prod/admin.key"]) {
			t.Errorf("%s has a secret of the operator", path)
		}
	}
	if !strings.Contains(out, "needs --metrics") ||
		!strings.HasSuffix(out, "--probe https://w.test:8443/v1/chat/completions --probe-key-file prod/client-key\n") {
		t.Errorf("want a warning, and the drill last:\n%s", out)
	}

	out, files = runInit(t, exitOK, firstInit+" --dir other/prod --single-primary")
	if !strings.Contains(out, "still prod. To switch, run: hactl context use prod-2\n") {
		t.Errorf("want a notice that the context has not changed:\n%s", out)
	}
	config := files["other/prod/a.test/hanode.yaml"]
	if strings.Contains(config, "balance") || !strings.Contains(config, "resume: always") {
		t.Errorf("with --single-primary:\n%s", config)
	}
	cfg, err := loadConfig()
	if err != nil ||
		cfg.Current != "prod" ||
		strings.Contains(cfg.Contexts["prod"].TLSCA, "other") ||
		!cfg.Contexts["prod-2"].usesTLS() {
		t.Errorf("the second cluster needs its own context: %+v, %v", cfg, err)
	}
}

func TestInit_Again(t *testing.T) {
	inEmptyDir(t)
	_, first := runInit(t, exitOK, firstInit+" --backup-to /mnt/b -- llama-server")
	for args, code := range map[string]int{
		"":                             exitOK,
		"-- llama-server":              exitOK,
		"-- other":                     exitUsage,
		"--single-primary":             exitUsage,
		"--hosts c.test --preset vllm": exitUsage,
		"--replace x.test":             exitUsage,
	} {
		if _, files := runInit(t, code, firstInit+" "+args); !maps.Equal(files, first) {
			t.Errorf("%q changed files", args)
		}
	}
	runInit(t, exitOK, "--dir prod --hosts c.test")
	out, files := runInit(t, exitOK, "--dir prod --hosts b.test --replace b.test")
	listsHosts := map[string]bool{
		"prod/fleet.yaml":              true,
		"prod/init.yaml":               true,
		"prod/prometheus-targets.yaml": true,
		"prod/app-gate/gate.yaml":      true,
	}
	for path, data := range first {
		if files[strings.Replace(path, "/b.test/", "/replaced/b.test.1/", 1)] != data && !listsHosts[path] {
			t.Errorf("%s was overwritten", path)
		}
	}
	for _, dir := range []string{"prod/b.test/", "prod/c.test/"} {
		config := files[dir+"hanode.yaml"]
		if strings.Contains(config, "bootstrap_expect") ||
			!strings.Contains(files[dir+"default-1/hanode.yaml"], "llama-server") ||
			!strings.Contains(config, "age1") ||
			!strings.Contains(files[dir+"client-keys"], first["prod/client-key"]) {
			t.Errorf("%s must join, with the settings and key of the first run:\n%s", dir, config)
		}
	}
	if !strings.Contains(out, "member remove b.test") || strings.Contains(out, "install a.test") {
		t.Errorf("steps of a replacement:\n%s", out)
	}
	runInit(t, exitOK, "--dir prod --replace a.test")
	cfg, _ := loadConfig()
	if !slices.Equal(cfg.Contexts["prod"].Endpoints, []string{"b.test:7001", "c.test:7001", "w.test:7001"}) {
		t.Errorf("contexts: %+v", cfg)
	}
}

func TestInit_ExposedServer(t *testing.T) {
	for _, args := range []string{
		"--preset vllm -- vllm serve m --host=localhost",
		"--preset ollama -- OLLAMA_HOST=http://[::1]:11434 ollama serve",
	} {
		inEmptyDir(t)
		if out, _ := runInit(t, exitOK, firstInit+" "+args); strings.Contains(out, "bypass") {
			t.Errorf("%s: %s", args, out)
		}
	}
	for args, want := range map[string]string{
		"--preset vllm -- vllm serve m":  `[vllm, serve, "m", --port, "7302", --host, 127.0.0.1]`,
		"--preset vllm -- /opt/start.sh": "warning: init cannot see where the server listens",
	} {
		inEmptyDir(t)
		out, files := runInit(t, exitOK, firstInit+" "+args)
		if !strings.Contains(out+files[serverConfig], want) {
			t.Errorf("%s: want %q in: %s%s", args, want, out, files[serverConfig])
		}
	}
	for _, args := range []string{
		"--preset vllm --verbatim -- vllm serve m",
		"-- llama-server --host=::",
		"--preset ollama -- OLLAMA_HOST=:11434 ollama serve",
		"-- docker run -p 8080:8080 image",
	} {
		inEmptyDir(t)
		out, files := runInit(t, exitUsage, firstInit+" "+args)
		if !strings.Contains(out, "add --allow-exposed-server") || len(files) > 0 {
			t.Errorf("%s: %d files, and: %s", args, len(files), out)
		}
		runInit(t, exitOK, firstInit+" --allow-exposed-server "+args)
	}
}

func TestInit_Refused(t *testing.T) {
	inEmptyDir(t)
	for args, want := range map[string]string{
		"--hosts ../x":                      "DNS name",
		"--hosts c.test:7001":               "port",
		"--hosts 10.0.0.256":                "IP address",
		"--hosts 0.0.0.0":                   "IP address",
		"--hosts W.test":                    "twice",
		"--hosts ca":                        "reserved",
		"c.test":                            "commas",
		"--preset none":                     "use one of",
		"--preset openai":                   "--target",
		"-- server --port 8443":             "port",
		"--vip llm.test":                    "--vip",
		"--hosts 192.0.2.1 --vip 192.0.2.1": "own address",
		"-- server {version}":               "{name}",
		"-- docker compose up":              "docker run",
		"--backup-to backups":               "absolute",
		"--s3-endpoint http://127.0.0.1:1":  "need --backup-to",
	} {
		if out, files := runInit(t, exitUsage, firstInit+" "+args); !strings.Contains(out, want) || len(files) > 0 {
			t.Errorf("%s: %d files, want none and %q: %s", args, len(files), want, out)
		}
	}
}

func TestInit_FromTheFile(t *testing.T) {
	inEmptyDir(t)
	edit := func(text string) {
		t.Helper()
		if err := cmp.Or(os.MkdirAll("prod", 0o700), os.WriteFile("prod/fleet.yaml", []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(out string, inOrder ...string) {
		t.Helper()
		for rest := out; len(inOrder) > 0; inOrder = inOrder[1:] {
			var found bool
			if _, rest, found = strings.Cut(rest, inOrder[0]); !found {
				t.Fatalf("want %q next in:\n%s", inOrder[0], out)
			}
		}
	}
	const chat = "models:\n  chat: {preset: vllm, command: vllm serve /m, gpus: [0, 1], env: {HF_TOKEN: secret-1}}\n"
	edit("hosts: [a, b, c]\n" + chat + "  old: {preset: ollama, command: ollama serve}")
	out, first := runInit(t, exitOK, "--dir prod")
	expect(
		out,
		"a, b, c: new server chat-gpu1 at http://127.0.0.1:7303",
		"sudo hanode install a\n",
		"drill chat --fault kill-server",
		"--probe-model chat",
	)

	edit("hosts: [a, b, d]\n" + strings.Replace(chat, "secret-1", "secret-2", 1))
	first["prod/fleet.yaml"] = ""
	out, files := runInit(t, exitOK, "--dir prod --dry-run")
	files["prod/fleet.yaml"] = ""
	if !maps.Equal(files, first) || strings.Contains(out, "secret") || strings.Contains(out, "scp") {
		t.Errorf("a dry run wrote files, or printed a secret or a command:\n%s", out)
	}
	expect(out, "a/old-1: removed server", "-     - {model: old,", "- HF_TOKEN=(hidden)\n+ HF_TOKEN=(hidden)\n",
		"Nothing was written")
	out, _ = runInit(t, exitOK, "--dir prod")
	expect(out, "hanode install d\n", "hanode install --force a\n", "hanode install --force b\n",
		"ssh -t c sudo hanode install --remove", "auth revoke "+filepath.Join("prod", "replaced", "c.1", "c.pem"),
		"group delete old")
	out, _ = runInit(t, exitOK, "--dir prod")
	expect(out, "No changes.")
	if err := os.RemoveAll("prod/app-gate"); err != nil {
		t.Fatal(err)
	}
	out, _ = runInit(t, exitOK, "--dir prod")
	expect(out, "app-gate: written, with a new certificate")
}

func TestInit_PrintsTheLinesThatReplaceAnEdit(t *testing.T) {
	inEmptyDir(t)
	_, files := runInit(t, exitOK, firstInit+" -- llama-server")
	files[serverConfig] += "nice: 5\n"
	if err := os.WriteFile(serverConfig, []byte(files[serverConfig]), 0o600); err != nil {
		t.Fatal(err)
	}
	out, after := runInit(t, exitUsage, "--dir prod")
	if !strings.Contains(out, "\n       models:\n         default:\n") || !maps.Equal(after, files) {
		t.Errorf("want the lines, and no change:\n%s", out)
	}
}
