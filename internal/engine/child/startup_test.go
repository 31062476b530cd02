// SPDX-License-Identifier: Apache-2.0

package child

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestFailedStart_NamesTheCauseOnlyOnItsHost(t *testing.T) {
	for output, cause := range map[string]string{
		`loading\n\033[31mgguf: failed to open /m.gguf\033[0m\nmain: exiting due to model loading error`: "gguf: failed to open /m.gguf",
		`(core) ValueError: no memory for the cache\n  File x\n` +
			`RuntimeError: Engine core failed. See root cause above.\nbye`: "ValueError: no memory for the cache",
		`usage: server\nunknown flag -x\n\n`: "unknown flag -x",
	} {
		s := run(t, "printf '"+output+"'; exit 1", func(c *Config) { c.Crashes = 1 })
		if reason := s.phase(Failed, 1).Reason; strings.Contains(reason, cause) {
			t.Errorf("the reason %q quotes the server", reason)
		}
		got := s.Startup()
		if got.Up || !strings.Contains(got.Failure, "exit code 1 ("+cause+")") ||
			!strings.Contains(strings.Join(got.Output, "\n"), cause) {
			t.Errorf("startup %+v, want the cause %q", got, cause)
		}
	}
}

func TestServerEnviron_HasTheEnvironmentsPrograms(t *testing.T) {
	dir := t.TempDir()
	bin, link := filepath.Join(dir, "venv", "bin"), filepath.Join(dir, "link")
	server := filepath.Join(bin, "server")
	err := errors.Join(os.MkdirAll(bin, 0o755), os.WriteFile(filepath.Join(dir, "venv", "pyvenv.cfg"), nil, 0o600),
		os.Symlink("/bin/sh", filepath.Join(bin, "python")), os.WriteFile(server, nil, 0o700), os.Symlink(server, link))
	if err != nil {
		t.Fatal(err)
	}
	for _, command := range [][]string{
		{server},
		{link},
		{"env", "A=b", server, "--x=y"},
		{filepath.Join(bin, "python"), "-m", "server"},
	} {
		if !slices.Contains(serverEnviron(command), "PATH="+bin+":"+os.Getenv("PATH")) {
			t.Errorf("%q: %s is not first on PATH", command, bin)
		}
	}
	if !slices.Equal(serverEnviron([]string{"/bin/sh"}), os.Environ()) {
		t.Error("a program outside an environment got other variables")
	}
}

func TestChangedVariables(t *testing.T) {
	t.Setenv("CHANGED", "old")
	t.Setenv("REMOVED", "old")
	s := run(t, "echo $PPID >$DIR/keeper; exec sleep 1000", nil)
	keeper := pid(t, s.dir, "keeper")
	for _, name := range []string{"CHANGED", "ADDED", "HANODE_LOG_LEVEL", "MAINPID", "SYSTEMD_EXEC_PID"} {
		t.Setenv(name, "new")
	}
	if err := os.Unsetenv("REMOVED"); err != nil {
		t.Fatal(err)
	}
	if got := changedVariables(keeper); !slices.Equal(got, []string{"ADDED", "CHANGED", "REMOVED"}) {
		t.Errorf("got %q", got)
	}
}

func TestLines_DropSuccessfulHealthChecks(t *testing.T) {
	for line, kept := range map[string]bool{
		`(APIServer pid=7) INFO:     127.0.0.1:40112 - "GET /metrics HTTP/1.1" 200 OK`:                        false,
		`[GIN] 2026/01/01 - 10:00:00 | 200 |      21.3µs |       127.0.0.1 | GET      "/api/ps"`:              false,
		`I slot launch_slot_: id  3 | task 28 | processing task, is_child = 0`:                                false,
		`prompt eval time =      62.89 ms /     1 tokens (   62.89 ms per token,    15.90 tokens per second)`: false,
		`prompt eval time =     689.82 ms /    33 tokens (   20.90 ms per token,    47.84 tokens per second)`: true,
		`I slot      release: id  3 | task 28 | stop processing: n_tokens = 1, truncated = 0`:                 false,
		`I slot      release: id  2 | task 43 | stop processing: n_tokens = 31, truncated = 0`:                true,
		`0.01.204.113 I srv  update_slots: all slots are idle`:                                                false,
		`INFO:     127.0.0.1:40112 - "GET /health HTTP/1.1" 503 Service Unavailable`:                          true,
		`INFO:     127.0.0.1:40112 - "POST /v1/completions HTTP/1.1" 200 OK`:                                  true,
		`INFO:     127.0.0.1:40112 - "GET /health HTTP/1.1" 404 Not Found`:                                    false,
		`127.0.0.1 - - [01/Jan/2026 10:00:00] "GET /health HTTP/1.1" 404 -`:                                   false,
		"127.0.0.1 - - [01/Jan/2026 10:00:00] \"\x1b[33mGET /health HTTP/1.1\x1b[0m\" 404 -":                  false,
		`[GIN] 2026/01/01 - 10:00:00 | 404 |      21.3µs |       127.0.0.1 | GET      "/health"`:              false,
		`INFO:     127.0.0.1:40112 - "GET /jobs/7 HTTP/1.1" 404 Not Found`:                                    true,
		`INFO:     10.0.0.7:40112 - "GET /health HTTP/1.1" 404 Not Found`:                                     true,
		`INFO:     10.0.0.7:40112 - "GET /metrics HTTP/1.1" 200 OK`:                                           true,
	} {
		var out strings.Builder
		_, _ = Lines(&out, "").Write([]byte(line + "\n"))
		if (out.Len() > 0) != kept {
			t.Errorf("%s: got %q", line, out.String())
		}
	}
}
