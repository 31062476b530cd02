// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
)

const (
	// vllmSlots is vLLM's --max-num-seqs. The gates are not told.
	vllmSlots = 20
	// importTimeout allows for cold caches.
	importTimeout = 10 * time.Minute
)

// ScriptedVLLM starts real vLLM servers whose tokens come from testcluster/scripted.
type ScriptedVLLM struct {
	python, rig, dir string
	forks            *proc.Process
}

// StartScriptedVLLM imports vLLM once for all servers. env is a Python environment, rig the path of
// testcluster/scripted, and dir an empty directory. overrides are environment variables.
func StartScriptedVLLM(ctx context.Context, env, rig, dir string, overrides ...string) (_ *ScriptedVLLM, err error) {
	v := &ScriptedVLLM{python: filepath.Join(env, "bin/python"), dir: dir}
	if v.rig, err = filepath.Abs(rig); err != nil {
		return nil, err
	}
	variables := []string{
		"PYTHONPATH=" + v.rig, "PYTHONDONTWRITEBYTECODE=", "PYTHONWARNINGS=ignore", "HOME=" + dir, "TMPDIR=" + dir, "HF_HUB_OFFLINE=1",
		"VLLM_NO_USAGE_STATS=1", "VLLM_HOST_IP=127.0.0.1", "VLLM_WORKER_MULTIPROC_METHOD=fork", "TOKENIZERS_PARALLELISM=false", "OMP_NUM_THREADS=1",
		"SCRIPT_STEP_SECONDS=0.2", // so that the scheduler is the limit, and not the CPU
	}
	variables = append(variables, overrides...)
	makeModel := exec.CommandContext(ctx, v.python, filepath.Join(v.rig, "make_model.py"), filepath.Join(dir, "model"))
	makeModel.Env = append(os.Environ(), variables...)
	if out, err := makeModel.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("write the scripted model: %w: %s", err, out)
	}
	args := []string{filepath.Join(v.rig, "forkserver.py"), "listen", filepath.Join(dir, "socket"), "scripted_vllm.launch"}
	var processes launch.Processes
	if v.forks, err = processes.Start(proc.Spec{Name: "fork server", Path: v.python, Env: variables, Args: args}); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	err = processes.Await(ctx, "the import of vLLM", func() error {
		if !strings.Contains(v.forks.Tail(), "listening") {
			return errors.New("it does not listen yet")
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w%s", err, processes.Logs(launch.AllLines)), v.Stop())
	}
	return v, nil
}

// Stop ends the process that starts the servers.
func (v *ScriptedVLLM) Stop() error { return v.forks.Kill() }

// command starts a host's server.
func (v *ScriptedVLLM) command(h *host, dir string) []string {
	return v.Command(h.ModelHTTP, dir, "{name}-{version}")
}

// Command starts a server at address, which writes its pid to dir/pid.
func (v *ScriptedVLLM) Command(address, dir, model string) []string {
	ip, port, _ := net.SplitHostPort(address) // vLLM reports a wrong one
	return slices.Concat(
		[]string{"env", "SCRIPT_DIR=" + dir, v.python, "-S", filepath.Join(v.rig, "forkserver.py"), "run", filepath.Join(v.dir, "socket")},
		[]string{"serve", filepath.Join(v.dir, "model"), "--served-model-name", model, "--host", ip, "--port", port},
		[]string{"--enforce-eager", "--max-num-seqs", strconv.Itoa(vllmSlots), "--disable-uvicorn-access-log"},
	)
}
