// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// realRanks is a real server that runs as two ranks, with the plugin of testcluster/scripted.
type realRanks struct {
	scriptedServer
	// command has the program, the model and the flags for two ranks.
	command   string
	variables []string
	// engine matches the title of the process that computes a rank's part.
	engine string
}

// sglangLauncher is the sglang command without the compiled kernels, for the Python in its argument.
const sglangLauncher = "#!%s/bin/python\nfrom scripted_sglang.launch import main\nmain()\n"

// TestRanksOnHosts_Servers breaks each rank of a real server, at the default timeouts.
func TestRanksOnHosts_Servers(t *testing.T) {
	for _, server := range []realRanks{
		{scriptedServer: scriptedVLLM, command: *vllmEnv + "/bin/vllm serve /srv/model -tp 2", engine: "^VLLM::Worker"},
		{
			scriptedServer: scriptedSGLang,
			command:        "/opt/sglang serve --model-path /srv/model --tp 2",
			// With NCCL's library, a rank would look for a GPU.
			variables: []string{"SGLANG_CPU_OMP_THREADS_BIND=0|1", "SGLANG_NCCL_SO_PATH=/nonexistent"},
			engine:    "^sglang::scheduler",
		},
	} {
		t.Run(server.name, func(t *testing.T) {
			s := server.deploy(t)
			t.Log("the ranks listen on:\n" + s.on(1, "ss -Hltnp | grep -v 'hanode\\|sshd'") +
				"\nand the worker's on:\n" + s.on(2, "ss -Hltnp | grep -v 'hanode\\|sshd'"))
			s.expect(2, "systemctl show hanode@big-rank1", 0,
				"PrivateDevices=no", "DevicePolicy=auto", "LimitMEMLOCK=infinity", "AF_NETLINK")

			launcher := "pgrep -P $(pgrep -f '^hanode: guards')"
			engine := "pgrep -f " + server.engine
			for _, fault := range []struct {
				name                     string
				host                     int
				signal, victims, history string
			}{
				{"kill the worker", 2, "KILL", launcher, "rank 1 on 10.0.0.2: killed"},
				{"kill the worker's engine", 2, "KILL", engine, "rank "},
				// The node may find the port closed before the process has exited.
				{"kill the head", 1, "KILL", launcher, "rank 0: "},
				{"stop the worker", 2, "STOP", launcher + "; " + engine, ""},
			} {
				before := []string{s.on(1, engine), s.on(2, engine)}
				s.on(1, "rm -f /run/ended; systemd-run -q sh -c \"while [ -e /proc/$("+launcher+") ]; "+
					"do sleep 0.02; done; date +%s%N >/run/ended\"")
				began := s.on(fault.host, "pids=$("+fault.victims+"); date +%s%N; kill -"+fault.signal+" $pids")
				ended := s.on(1, "until [ -s /run/ended ]; do sleep 0.2; done; cat /run/ended")
				noticed := timeOf(t, ended).Sub(timeOf(t, began))
				s.await(operatorHost, realCompletion, `"completion_tokens":5`)
				t.Logf("%s: the head was gone after %v, and served again after %v: %s", fault.name,
					noticed.Round(time.Millisecond), time.Since(timeOf(t, began)).Round(time.Second),
					s.on(operatorHost, "hactl history big -o wide | grep -m1 crashed"))
				// The time depends on the machine's load, but the reason shows what has stopped the head.
				s.expect(operatorHost, "hactl history big -o wide | grep -m1 crashed | grep -E '"+fault.history+"'", 0)
				for i, old := range before {
					if now := s.on(i+1, engine); now == old || strings.Contains(now, "\n") {
						t.Errorf("%s: host %d had the engine %s, and has %q", fault.name, i+1, old, now)
					}
				}
			}
			t.Log(s.on(operatorHost, "hactl history big; hactl status || true"))
		})
	}
}

const realCompletion = `curl -sS -m 60 --cacert prod/ca.pem https://10.0.0.3:8443/v1/completions ` +
	`-H "Authorization: Bearer $(cat prod/client-key)" --json '{"model": "big", "prompt": "Hi", "max_tokens": 5}'`

// timeOf parses the output of "date +%s%N".
func timeOf(t *testing.T, text string) time.Time {
	nanoseconds, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return time.Unix(0, nanoseconds)
}

// deploy returns hosts on which the server has answered.
func (r realRanks) deploy(t *testing.T) *site {
	if *r.env == "" {
		t.Skipf("it needs %s: use make test-across", r.title)
	}
	plugin, _ := filepath.Abs("../scripted")
	dir, python := readableDir(t), filepath.Join(*r.env, "bin/python")
	// Each rank needs an attention head.
	const makeModel = `"$0" "$1/make_model.py" "$2" && sed -i 's/_heads": 1/_heads": 2/g' "$2/config.json" && ` +
		`chmod -R a+rX "$2"`
	if result := runProgram(t, nil, "sh", "-c", makeModel, python, plugin, dir+"/model"); result.code != 0 {
		t.Fatal(result)
	}
	if err := os.WriteFile(dir+"/sglang", fmt.Appendf(nil, sglangLauncher, *r.env), 0o755); err != nil {
		t.Fatal(err)
	}

	// An environment cannot move, and it or its Python may be in a home directory.
	binds := []string{plugin + ":/opt/scripted", dir + "/model:/srv/model", dir + "/sglang:/opt/sglang"}
	sandbox := "[Service]\nProtectHome=tmpfs\n"
	for _, dir := range []string{*r.env, prefixOf(t, python)} {
		binds = append(binds, dir+":"+dir)
		sandbox += "BindReadOnlyPaths=" + dir + "\n"
	}
	s := newSite(t, *packageFile, []int{1, 2, witnessHost}, binds...)
	s.patience = startTimeout
	const dropIns = "/etc/systemd/system/hanode@.service.d"
	for _, host := range []int{1, 2} {
		s.on(host, "mkdir -p "+dropIns+"; echo '"+sandbox+"' >"+dropIns+"/override.conf")
	}

	env := "PYTHONPATH: /opt/scripted, SCRIPT_DIR: /tmp, HF_HUB_OFFLINE: '1', OMP_NUM_THREADS: '1', " +
		"GLOO_SOCKET_IFNAME: eth0"
	for _, variable := range append(r.variables, r.scriptedServer.variables...) {
		if name, value, _ := strings.Cut(variable, "="); name != "VLLM_HOST_IP" {
			env += fmt.Sprintf(", %s: %q", name, value)
		}
	}
	s.on(operatorHost, fmt.Sprintf(`mkdir prod; cat >prod/fleet.yaml <<'EOF'
hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
models:
  big:
    preset: %s
    command: %s %s
    trusted_network: true
    across: [[10.0.0.1, 10.0.0.2]]
    env: {%s}
EOF`, r.name, r.command, r.flags, env))
	s.on(operatorHost, applyNow)
	s.await(operatorHost, realCompletion, `"completion_tokens":5`)
	return s
}
