// SPDX-License-Identifier: Apache-2.0

package api

import (
	"testing"

	"github.com/hastate/hastate/internal/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Every method of a node's server has exactly one row in the table, and every row has a method.
func TestMethodTable(t *testing.T) {
	server := rpc.NewServer(rpc.Config{})
	defer server.Stop()
	newRig(t, "n1").services.Register(server)
	pb.RegisterRaftServiceServer(server, pb.UnimplementedRaftServiceServer{})
	registered := map[string]bool{}
	for service, info := range server.GetServiceInfo() {
		for _, m := range info.Methods {
			registered["/"+service+"/"+m.Name] = true
		}
	}
	for _, row := range rpc.Methods() {
		if !registered[row.Name] {
			t.Errorf("%s has a row but is not registered, or has two rows", row.Name)
		}
		delete(registered, row.Name)
	}
	for name := range registered {
		t.Errorf("%s has no row in internal/rpc/methods.go", name)
	}
}
