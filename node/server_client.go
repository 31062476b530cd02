// SPDX-License-Identifier: Apache-2.0

package node

import "github.com/hastate/hastate/client"

// clientUser is the Service of a server.Server in this process.
type clientUser interface {
	// UseClient gives the server a client for its sessions, unless it has one.
	UseClient(c *client.Client)
}

// openServerClient connects the servers in this process to this node's API. They are created before
// the node, and so cannot know its address.
func (n *Node) openServerClient() (err error) {
	for _, in := range n.cfg.Instances {
		user, ok := in.Attach.Service.(clientUser)
		if !ok {
			continue
		}
		if n.serverClient == nil {
			n.serverClient, err = n.dialSelf("server on " + n.cfg.NodeID)
			if err != nil {
				return err
			}
		}
		user.UseClient(n.serverClient)
	}
	return nil
}

// dialSelf returns an ordinary client of this node's API.
func (n *Node) dialSelf(name string) (*client.Client, error) {
	return client.Dial(client.Options{
		Endpoints:      []string{n.advertise},
		NoDiscovery:    true,
		DialOptions:    n.cfg.dialOptions(),
		AllowPlaintext: n.cfg.AllowPlaintext,
		Name:           name,
	})
}
