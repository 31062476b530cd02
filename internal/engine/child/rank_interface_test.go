// SPDX-License-Identifier: Apache-2.0

package child

import (
	"os"
	"testing"
)

func TestChooseRankInterface(t *testing.T) {
	for name, c := range map[string]struct{ hosts, announced, own, command, want string }{
		"the node's address":      {hosts: "127.0.0.7", want: "lo"},
		"the announced address":   {hosts: "localhost", announced: "127.0.0.7", want: "lo"},
		"a name on loopback":      {hosts: "localhost"},
		"a peer after such names": {hosts: "localhost 127.0.0.8", want: "lo"},
		"the operator's variable": {hosts: "127.0.0.7", own: "ib0", want: "ib0"},
		"the operator's command":  {hosts: "127.0.0.7", command: glooVariable + "=ib0"},
		"no rank":                 {announced: "127.0.0.7"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(glooVariable, c.own)
			t.Setenv("VLLM_HOST_IP", c.announced)
			if c.hosts != "" {
				t.Setenv(rankHostsVariable, c.hosts)
			}
			options := chooseRankInterface([]string{"env", c.command, "serve"})
			if got := os.Getenv(glooVariable); got != c.want || (options != nil) != (c.want != c.own) {
				t.Errorf("got %q and the options %q, want %q", got, options, c.want)
			}
		})
	}
}
