// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// discoveryInterval is how often a Client asks who the voters are.
const discoveryInterval = 10 * time.Second

// discover keeps the voters among the endpoints, from the Client's first response until it is closed.
func (c *Client) discover() {
	select {
	case <-c.identity.learned:
	case <-c.ctx.Done():
		return
	}
	for {
		err := c.Call(c.ctx, Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			resp, err := pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{OnlyLeader: true})
			// A node without a leader may have missed a change.
			if resp.GetLeaderId() != "" {
				c.pool.setVoters(resp.GetEndpoints())
			}
			return err
		})
		if err != nil && c.ctx.Err() == nil {
			c.log.Debug("cannot ask for the cluster's members", "error", err)
		}
		if retry.Sleep(c.ctx, discoveryInterval) != nil {
			return
		}
	}
}

// setVoters learns the voters' addresses, and forgets the other learned ones that are not in use.
func (p *pool) setVoters(addresses []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || len(addresses) == 0 {
		return
	}
	for i := len(p.endpoints) - 1; i > 0; i-- {
		if e := p.endpoints[i]; e.learned && !slices.Contains(addresses, e.addr) {
			p.remove(i)
		}
	}
	for _, address := range addresses {
		if p.find(address) < 0 && checkEndpoint(address) == nil {
			p.learn(address, len(p.endpoints))
		}
	}
}
