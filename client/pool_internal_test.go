// SPDX-License-Identifier: Apache-2.0

package client

import (
	"log/slog"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate"
)

// A name that led to another cluster is resolved again. An IP address would lead to the same node.
func TestPool_RedialsANameOfAnotherCluster(t *testing.T) {
	dial := func(addr string) (*grpc.ClientConn, error) {
		return grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials())) // it never connects
	}
	for addr, redials := range map[string]bool{"n1.test:1": true, "127.0.0.1:1": false} {
		p, err := newPool([]string{addr}, dial, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		before, _ := p.best()
		p.blame(before, hastate.ErrNoLeader)
		if now, _ := p.best(); now != before {
			t.Errorf("%s: dialed again for another error", addr)
		}
		p.blame(before, &hastate.OtherClusterError{NodeID: "x1", ClusterID: "c2", Meant: "c1"})
		now, _ := p.best()
		closed := before.conn.GetState() == connectivity.Shutdown
		if closed != redials || (now != before) != redials || now.addr != addr {
			t.Errorf("%s: closed %v, replaced %v", addr, closed, now != before)
		}
		if err := p.close(); err != nil {
			t.Error(err)
		}
	}
}
