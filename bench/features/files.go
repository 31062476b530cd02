// SPDX-License-Identifier: Apache-2.0

package features

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// files measures what "hactl apply" does before it reaches a host. The hosts do not exist.
func (r *run) files() {
	dir := r.path("planned")
	write := func(flags string) job {
		return inProcess(func() error {
			return errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/fleet.yaml", r.plannedFleet(flags), 0o600))
		})
	}

	r.prepare(write(""))
	r.once("Write a fleet's files", viaHactl, r.hactl("", "init", "--context", "planned", "--dir", dir))
	r.prepare(write("--max-model-len 8192"))
	r.repeat("Show a change of them", viaHactl, r.hactl("8192", "init", "--context", "planned", "--dir", dir, "--dry-run"))
}

func (r *run) plannedFleet(flags string) []byte {
	var hosts, gpus []string
	for i := range r.size.Hosts {
		hosts = append(hosts, fmt.Sprint("127.0.3.", i+1))
	}
	for i := range r.size.GPUs {
		gpus = append(gpus, fmt.Sprint(i))
	}
	return fmt.Appendf(nil, `hosts: [%s]
witness: 127.0.3.254
models:
  chat:
    preset: vllm
    command: /opt/vllm/bin/vllm serve /srv/models/qwen3 %s
    gpus: [%s]
%s`, strings.Join(hosts, ", "), flags, strings.Join(gpus, ", "), r.keysBlock())
}
