// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"
	"google.golang.org/grpc/test/bufconn"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// inProcessTarget stands for the address of Config.Service.
const inProcessTarget = "in-process"

// inProcess serves Config.Service in memory, so that it is called exactly like a server on a port.
type inProcess struct {
	listener *bufconn.Listener
	server   *grpc.Server
	// done is closed when the server has stopped.
	done chan struct{}
}

func serveInProcess(service pb.InstanceServiceServer) *inProcess {
	p := &inProcess{listener: bufconn.Listen(window), server: grpc.NewServer(), done: make(chan struct{})}
	pb.RegisterInstanceServiceServer(p.server, service)
	go func() {
		defer close(p.done)
		_ = p.server.Serve(p.listener) // only close ends it
	}()
	return p
}

func (p *inProcess) dial(ctx context.Context, _ string) (net.Conn, error) {
	return p.listener.DialContext(ctx)
}

func (p *inProcess) close() {
	p.server.Stop()
	<-p.done
}

// probePort reports whether the server accepts connections, as one in this process always does.
func (g *grpcInstance) probePort(ctx context.Context) (reach, error) {
	if g.local != nil {
		return accepted, nil
	}
	return probe(ctx, g.cfg.Target, g.cfg.Timeout)
}

// disconnects is a stats.Handler that counts the connections that have ended. It sees those of
// calls as well as the watch's: with SO_REUSEPORT, they may lead to different processes.
type disconnects struct{ atomic.Uint64 }

func (d *disconnects) HandleConn(_ context.Context, event stats.ConnStats) {
	if _, ended := event.(*stats.ConnEnd); ended {
		d.Add(1)
	}
}

func (*disconnects) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }

func (*disconnects) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }
func (*disconnects) HandleRPC(context.Context, stats.RPCStats)                       {}
