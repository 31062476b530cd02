// SPDX-License-Identifier: Apache-2.0

package launch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// callTimeout bounds one call of a wait.
const callTimeout = 5 * time.Second

// Cluster is hosts, their processes and a client of all nodes. Its owner must call Close.
type Cluster struct {
	Processes
	Hosts  []*Host
	Client *client.Client

	dialOptions []grpc.DialOption
}

// New returns a cluster in which nothing runs yet. It fills in the client's endpoints.
func New(hosts []*Host, options client.Options) (*Cluster, error) {
	options.Endpoints = Endpoints(hosts)
	shared, err := client.Dial(options)
	if err != nil {
		return nil, err
	}
	plaintext := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	return &Cluster{Hosts: hosts, Client: shared, dialOptions: append(plaintext, options.DialOptions...)}, nil
}

// Close closes the client and kills all processes. The data directories stay.
func (c *Cluster) Close() error { return errors.Join(c.Client.Close(), c.Kill()) }

// StartNode starts or restarts a host's node, with more arguments.
func (c *Cluster) StartNode(h *Host, args ...string) error {
	p, err := c.Start(h.NodeSpec(args...))
	if err == nil {
		h.Node = p
	}
	return err
}

// StartModel starts or restarts a host's model server.
func (c *Cluster) StartModel(h *Host, command ...string) error {
	p, err := c.Start(h.ModelSpec(command...))
	if err == nil {
		h.Model = p
	}
	return err
}

// Others returns all hosts except the given ones.
func (c *Cluster) Others(except ...*Host) []*Host {
	return slices.DeleteFunc(slices.Clone(c.Hosts), func(h *Host) bool { return slices.Contains(except, h) })
}

func (c *Cluster) host(id string) (*Host, error) {
	for _, h := range c.Hosts {
		if h.ID == id {
			return h, nil
		}
	}
	return nil, fmt.Errorf("no host has the node %q", id)
}

// Status asks one node. It uses a new connection, because an old one would back off after a restart.
func (c *Cluster) Status(ctx context.Context, h *Host) (*pb.StatusResponse, error) {
	conn, err := grpc.NewClient("passthrough:///"+h.GRPC, c.dialOptions...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{})
}
