// SPDX-License-Identifier: Apache-2.0

package apikeys

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func write(t *testing.T, path, content string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestOpen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	for _, content := range []string{
		"web: sk-1==",
		"\ufeff# keys\r\n\r\nweb = \"sk-1==\" # new\r\nweb old\r\n",
		"web\tsk-1==\rci:x",
		"web=sk-1==",
	} {
		f, err := Open(write(t, path, content))
		if err != nil || f.Name("sk-1==") != "web" || f.Name("sk-1") != "" || f.Name("") != "" {
			t.Errorf("%q: %v", content, err)
		}
	}
	for _, content := range []string{
		"", "secret", "secret==", "web:", "web :", "web: #secret", "web: secret two", "a: secret\nb: secret",
		"web: secret\u200b",
	} {
		if _, err := Open(write(t, path, content)); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", content, err)
		}
	}
}

func TestOpen_NotesAndShortKeys(t *testing.T) {
	path, key := filepath.Join(t.TempDir(), "keys"), "6f1c0b9e52d7a4c38e90"
	for _, note := range []string{
		"API keys", "Client keys:", "production cluster", "NAME: KEY", "name\tkey", "Keys 2026", "Note: rotated",
		"TODO rotate",
		"Updated: 2026-01-31", "Owner: platform-team@example.com", "See https://example.com/keys", "Production: keys",
		"Team: Platform",
	} {
		f, err := Open(write(t, path, note+"\nweb: "+key))
		if err != nil {
			t.Fatalf("%q: %v", note, err)
		}
		w := f.Warnings()
		if len(*f.names.Load()) != 1 ||
			f.Name(key) != "web" ||
			len(w) != 1 ||
			!strings.Contains(w[0], "line 1: this looks like a title") {
			t.Errorf("%q: %d keys, warnings %q", note, len(*f.names.Load()), w)
		}
	}
	for _, content := range []string{
		"web: " + key + "\nci: revoked", "web: " + key + "\noops here", "ci=secret\nweb: " + key,
	} {
		if _, err := Open(write(t, path, content)); err == nil || !strings.Contains(err.Error(), "can be guessed") {
			t.Errorf("%q: %v", content, err)
		}
	}
	for _, content := range []string{"ci: secret", "ci secret", "CI secret", "api: secret"} {
		f, err := Open(write(t, path, content))
		if err != nil {
			t.Fatalf("%q: %v", content, err)
		}
		if w := f.Warnings(); f.Name("secret") == "" || len(w) != 1 || !strings.Contains(w[0], "can be guessed") {
			t.Errorf("%q: name %q, warnings %q", content, f.Name("secret"), w)
		}
	}
	if f, err := Open(write(t, path, "web: "+key+"\nci: key-of-ci-91c2")); err != nil || len(f.Warnings()) != 1 {
		t.Errorf("a short key beside a long one: %v", err)
	}
	for _, key := range []string{key, "Xk29fjq0Lm", "sk-1234", "correcthorsebatterystaple"} {
		if f, err := Open(write(t, path, "owner: "+key)); err != nil || f.Name(key) != "owner" {
			t.Errorf("the key %s with the name of a note: %v", key, err)
		}
	}
}

func TestReload(t *testing.T) {
	path := write(t, filepath.Join(t.TempDir(), "keys"), "a: key")
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	for i, step := range []struct {
		content, name string
		problem       bool
	}{
		{"b: k", "a", false},
		{"b: key", "a", false},
		{"b: key", "b", false},
		{"bad\nb: key", "b", false},
		{"bad\nb: key", "b", true},
		{"", "b", false},
		{"", "", true},
	} {
		write(t, path, step.content)
		f.Reload()
		if f.Name("key") != step.name || (f.Problem() != "") != step.problem {
			t.Errorf("step %d: name %q, problem %q", i, f.Name("key"), f.Problem())
		}
	}
}

func TestPolicy(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	const limited = "ci: k1==  groups=chat,code rate=1/day # new\nci = k2\n"
	f, err := Open(write(t, path, limited+"web k3 # groups=none"))
	if err != nil {
		t.Fatal(err)
	}
	p := f.Policy("ci")
	if f.Name("k1==") != "ci" ||
		!p.Allows("code") ||
		p.Allows("cod") ||
		p.Limits == nil ||
		f.Policy("web") != nil ||
		!f.Policy("web").Allows("any") {
		t.Errorf("ci has %+v, and web %+v", p, f.Policy("web"))
	}
	write(t, path, limited+"web k3 concurrent=1")
	f.Reload()
	f.Reload()
	if f.Policy("ci") != p || f.Policy("web") == nil {
		t.Error("a reload must keep the counts of ci, and limit web")
	}
	for _, options := range []string{
		"models=a", "groups=", "groups=a,", "groups=a, b", "rate=5", "concurrent=0", "rate=1/s rate=2/s",
		"groups=a\nci: other groups=b",
	} {
		_, err := Open(write(t, path, "ci: secret "+options))
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v", options, err)
		}
	}
}

func TestReload_ARemovedKeyStopsDespiteAMistake(t *testing.T) {
	const valid = "web: kept==\nci: gone\n"
	path := write(t, filepath.Join(t.TempDir(), "keys"), valid)
	f, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	expect := func(edit, kept, gone string, problem bool) {
		t.Helper()
		f.Reload()
		f.Reload()
		if f.Name("kept==") != kept || f.Name("gone") != gone || f.Name("new") != "" || (f.Problem() != "") != problem {
			t.Errorf(
				"%q: the names are %q and %q, and the problem is %q",
				edit,
				f.Name("kept=="),
				f.Name("gone"),
				f.Problem(),
			)
		}
	}
	for _, edit := range []string{
		"web: kept==\nnew team: new",
		"web=kept==\n# ci: gone\nnew team: new",
		"web app: 'kept==' # was gone",
		"web: kept==\n// ci: gone",
		"web: kept==\nremoved on Monday: gone",
		"web: sha256:" + Hash("kept==") + "\n-ci: gone",
		"web: kept== rate=fast\nteam: new",
		"web: kept==\nother: kept==",
		"web: sha256 " + Hash("kept==") + "\nbad",
	} {
		write(t, path, edit)
		expect(edit, "web", "", true)
		write(t, path, valid)
		expect("undo of "+edit, "web", "ci", false)
	}

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	f.Reload()
	if f.Name("gone") == "" {
		t.Error("a file that is being replaced has locked a client out")
	}
	expect("deleted", "", "", true)
	write(t, path, valid)
	expect("restored", "web", "ci", false)
}

func TestHashed_AdmitsTheSameClients(t *testing.T) {
	const key = "6f1c0b9e52d7a4c38e90"
	hashed, err := Hashed("keys", []byte("API keys\nweb = '"+key+"' # "+key+"\nci: short groups=chat rate=1/s\n"))
	if err != nil || strings.Contains(string(hashed), key) || strings.Contains(string(hashed), "short") {
		t.Fatalf("%v:\n%s", err, hashed)
	}
	f, err := Open(write(t, filepath.Join(t.TempDir(), "keys"), string(hashed)))
	if err != nil {
		t.Fatal(err)
	}
	if f.Name(key) != "web" || f.Name("short") != "ci" || f.Policy("ci").Allows("code") {
		t.Errorf("other clients are admitted by:\n%s", hashed)
	}
	if f.Name(Hash(key)) != "" || f.Name("keys") != "" {
		t.Error("a hash or a title works as a key")
	}
}
