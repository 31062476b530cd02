// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/testutil/signals"
)

// planted begins every secret that the test chooses.
const planted = "Planted0Secret0"

// startSecretFleet starts a fleet that has a secret in every place that takes one.
func startSecretFleet(t *testing.T) *upFleet {
	// This store and fallback repeats the credentials that it gets.
	remote := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		const body = "<Error><Code>AccessDenied</Code><Message>%s</Message></Error>"
		http.Error(w, fmt.Sprintf(body, r.Header.Get("Authorization")), http.StatusForbidden)
	}))
	t.Cleanup(remote.Close)

	t.Setenv("SHOP_KEY", planted+"KeyInVariable")
	t.Setenv("CHAT_TOKEN", planted+"ChatToken")
	t.Setenv("CODE_TOKEN", planted+"CodeToken")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	files := map[string]string{
		"batch-key":    planted + "KeyInFile",
		"server-key":   planted + "ServerKey",
		"fallback-key": planted + "FallbackKey",
		"license":      planted + "License",
		"s3-credentials": "[default]\naws_access_key_id = " + planted + "S3ID\n" +
			"aws_secret_access_key = " + planted + "S3Key\n",
	}

	// When its engine is killed, the server prints a prompt and its token as a Python program would.
	model := func(name string, env object) object {
		script := enginePath + " -models " + name + " -http localhost:{port} -control localhost:0; " +
			`echo "ValueError: ` + planted + `Prompt $HF_TOKEN"; exit 1`
		return object{
			"preset": "vllm", "model": name, "verbatim": true, "allow_exposed": true, "env": env,
			"command": []string{"sh", "-c", script, "--password", planted + "Argument"},
		}
	}
	chat := model("chat", object{"HF_TOKEN": object{"env": "CHAT_TOKEN"}})
	chat["api_key_file"] = "server-key"
	chat["gate"] = object{"fallback": []string{remote.URL + "/v1"}, "fallback_key_file": "fallback-key"}
	code := model("code", object{
		"HF_TOKEN": object{"env": "CODE_TOKEN"}, "LICENSE": object{"file": "license"}, "PIN": planted + "Value",
	})
	code["preset"] = "http"
	code["health"] = "/health"
	code["canary"] = object{
		"path": "/v1/completions?token=" + planted + "Query",
		"body": `{"model": "code", "max_tokens": 1, "prompt": "` + planted + `Canary"}`,
	}
	code["instance"] = object{
		"fence": "gate", "promote": []string{"true", planted + "Hook"}, "demote": []string{"true", planted + "Hook"},
	}
	file := object{
		"access_log": true, "backup_to": "s3://bucket/fleet", "s3_endpoint": remote.URL,
		"keys": object{
			"default": "client-key", "inline": planted + "KeyInline",
			"shop": object{"env": "SHOP_KEY"}, "batch": object{"file": "batch-key"},
		},
	}
	return startUpWithFiles(t, file, map[string]object{"chat": chat, "code": code}, nil, files)
}

func TestHactlDebug_HasTheHistoryAndNoSecret(t *testing.T) {
	f := startSecretFleet(t)
	f.awaitReady(t)
	run := func(args ...string) result { return runProgram(t, f.env, hactlPath, args...) }
	awaitOutput := func(pattern string, args ...string) {
		t.Helper()
		eventually(t, pattern, func() error {
			if r := run(args...); !regexp.MustCompile(pattern).MatchString(r.stdout) {
				return errors.New(r.String())
			}
			return nil
		})
	}

	// A server has only its own secret.
	environ := read(t, fmt.Sprintf("/proc/%d/environ", chatEngine(t, f.hosts[1])))
	secrets := regexp.MustCompile(`\w+=`+planted+`\w+`).FindAllString(environ, -1)
	if !slices.Equal(secrets, []string{"HF_TOKEN=" + planted + "ChatToken"}) {
		t.Errorf("the server's environment has %q", secrets)
	}
	if output := f.up.Tail(); !strings.Contains(output, "env sets them: CHAT_TOKEN, CODE_TOKEN, SHOP_KEY") {
		t.Errorf("hactl up does not name the variables that it withholds:\n%s", output)
	}

	// Use the secrets. The wrong key and the backup fail.
	for _, key := range []string{"KeyInline", "KeyInVariable", "KeyInFile", "WrongKey"} {
		f.key = planted + key
		body := `{"model": "chat", "max_tokens": 1, "prompt": "` + planted + `Prompt"}`
		res, err := f.request(within(t), http.MethodPost, "/v1/completions", body)
		if (err != nil) != (key == "WrongKey") {
			t.Fatalf("with %s: %v", key, err)
		}
		if err == nil {
			readAll(res.Body)
			res.Body.Close()
		}
	}
	run("backup", "now")

	// Crash the server that is not the primary. A primary may be killed before its last words.
	host := f.hosts[1]
	if strings.Contains(run("status").stdout, "primary "+host+"-chat-1") {
		host = f.hosts[0]
	}
	server := host + "-chat-1"
	for crashes := 1; crashes <= 3; crashes++ {
		signals.Send(t, chatEngine(t, host), syscall.SIGKILL)
		awaitOutput(fmt.Sprintf(`(?s)(%s +crashed +\d+s .*){%d}`, server, crashes), "history", "chat")
	}
	awaitOutput(`problem: `+server+`: its model server of group chat has crashed 3 times(?s:.*)`+planted, "status")
	awaitOutput(server+` +chat +\d+s +3 `, "status", "-o", "wide")

	path := filepath.Join(t.TempDir(), "report.tar.gz")
	if r := run("debug", path, "--timeout", "30s"); r.code != 0 || strings.Contains(r.stdout, "missing") {
		t.Fatal(r)
	}
	if r := run("debug", path); r.code != 1 || !strings.Contains(r.stderr, "file exists") {
		t.Errorf("a second run: %v", r)
	}
	archive := unpack(t, path)
	for name, want := range map[string]string{
		"versions.txt":                        "node " + server,
		"status.json":                         "has crashed 3 times",
		"groups/chat/history.json":            "exit code 1",
		"groups/chat/trend.json":              "header",
		"nodes/" + server + "/status.json":    "raft_state",
		"nodes/" + server + "/metrics.txt":    `hastate_child_starts_total{group="chat"} 4`,
		"nodes/" + server + "/goroutines.txt": "child.(*Child).Run",
		"nodes/" + server + "/config.yaml":    "node_id: " + server,
	} {
		if !strings.Contains(archive[name], want) {
			t.Errorf("%s lacks %q:\n%s", name, want, archive[name])
		}
	}
	secrets = append(generatedSecrets(t, f.dir), planted)
	for name, content := range archive {
		for line := range strings.Lines(content) {
			if slices.ContainsFunc(secrets, func(secret string) bool { return strings.Contains(line, secret) }) {
				t.Errorf("%s has a secret: %s", name, line)
			}
		}
	}
	t.Logf("searched %d files", len(archive))
}

func TestHactlDebug_WithoutAQuorum(t *testing.T) {
	c := newCluster(t, options{})
	c.leader()
	kill(t, c.hosts[1].node, c.hosts[2].node)
	path := filepath.Join(t.TempDir(), "report.tar.gz")
	h := hactl{t: t, flags: []string{"--endpoints", c.endpoints()[0]}}
	h.says([]string{"missing: nodes/n2", "missing: nodes/n3", "wrote"}, "debug", path)
	archive := unpack(t, path)
	if archive["nodes/n1/goroutines.txt"] == "" || !strings.Contains(archive["missing.txt"], "nodes/n2") {
		t.Errorf("missing: %s", archive["missing.txt"])
	}
}

// chatEngine returns the process of the chat model's engine on a host.
func chatEngine(t *testing.T, host string) (pid int) {
	t.Helper()
	eventually(t, "the engine on "+host, func() error {
		found := marked(hostVariable + "=" + host)
		for _, line := range found {
			if strings.Contains(line, "-models chat") && !strings.Contains(line, "ValueError") {
				_, err := fmt.Sscan(line, &pid)
				return err
			}
		}
		return fmt.Errorf("there are %q", found)
	})
	return pid
}

// generatedSecrets returns the client's key, and a line of each private key in a fleet's directory.
func generatedSecrets(t *testing.T, dir string) []string {
	t.Helper()
	privateKey := regexp.MustCompile(`(?:BEGIN [A-Z ]*PRIVATE KEY-----\n|AGE-SECRET-KEY-)(\S+)`)
	secrets := []string{strings.TrimSpace(read(t, filepath.Join(dir, "client-key")))}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			for _, match := range privateKey.FindAllStringSubmatch(read(t, path), -1) {
				secrets = append(secrets, match[1])
			}
		}
		return err
	})
	if err != nil || len(secrets) == 1 {
		t.Fatalf("no private key is in %s: %v", dir, err)
	}
	return secrets
}

// unpack returns the files of a bug report by their paths below its top directory.
func unpack(t *testing.T, path string) map[string]string {
	t.Helper()
	plain, err := gzip.NewReader(strings.NewReader(read(t, path)))
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	archive := tar.NewReader(plain)
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		if err != nil {
			t.Fatal(err)
		}
		content, err := io.ReadAll(archive)
		if err != nil {
			t.Fatal(err)
		}
		files[strings.TrimPrefix(header.Name, "hastate-debug/")] = string(content)
	}
}
