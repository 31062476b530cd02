// SPDX-License-Identifier: Apache-2.0

package localfleet

import (
	"net"
	"testing"

	"go.yaml.in/yaml/v3"
)

func TestCheckServicePorts(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for child, refused := range map[string]bool{"[app]": true, "[]": false, "[docker, run, image]": false} {
		var n node
		file := "{instances: [{kind: grpc, target: '" + taken.Addr().String() + "'}], child: {command: " + child + "}}"
		if err := yaml.Unmarshal([]byte(file), &n); err != nil {
			t.Fatal(err)
		}
		if err := checkServicePorts([]node{n}); (err != nil) != refused {
			t.Errorf("with the command %s: %v", child, err)
		}
	}
}
