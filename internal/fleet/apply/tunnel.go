// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/resolver"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/sockets"
)

// ThroughSSH makes a client reach each node through ssh to that node's host.
func ThroughSSH(options *client.Options) {
	// Each connection gets time for a login, which takes seconds through a jump host. Calls still
	// try other endpoints meanwhile.
	params := grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: pollEvery, Multiplier: 2, Jitter: 0.2, MaxDelay: 3 * time.Second},
		MinConnectTimeout: callTimeout,
	}
	dial := func(_ context.Context, endpoint string) (net.Conn, error) {
		address, _, err := net.SplitHostPort(endpoint)
		if err != nil {
			return nil, err
		}
		return Tunnel(address, endpoint)
	}
	options.DialOptions = append(options.DialOptions,
		grpc.WithContextDialer(dial),
		grpc.WithConnectParams(params),
		grpc.WithResolvers(noLookup{resolver.Get("passthrough")}),
	)
}

// noLookup keeps gRPC from resolving names, which may be known only behind the jump host.
type noLookup struct{ resolver.Builder }

func (noLookup) Scheme() string { return "dns" }

// Tunnel connects to an endpoint through ssh to the host with this address. ssh exits when the
// connection is closed.
func Tunnel(address, endpoint string) (net.Conn, error) {
	conn, sshEnd := net.Pipe()
	cmd := new(shell).command(context.Background(), "-W", endpoint, "--", address)
	cmd.Stdin = sshEnd
	cmd.Stdout = sshEnd
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	// Close the connection when ssh exits.
	go func() {
		_, _ = cmd.Process.Wait() // cmd.Wait would first wait for the next write to conn
		_ = sshEnd.Close()
		_ = cmd.Wait()
	}()
	return conn, nil
}

// AnyAccepts reports whether at least one endpoint accepts a TCP connection.
func AnyAccepts(ctx context.Context, endpoints []string) bool {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	accepted := make(chan bool, len(endpoints))
	for _, endpoint := range endpoints {
		go func() {
			conn, err := sockets.Dial(ctx, &net.Dialer{}, endpoint)
			if err == nil {
				err = conn.Close()
			}
			accepted <- err == nil
		}()
	}
	for range endpoints {
		if <-accepted {
			return true
		}
	}
	return false
}
