// SPDX-License-Identifier: Apache-2.0

//go:build process

package apply

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// slowSSH imitates "ssh -W HOST:PORT" with a login of two seconds.
const slowSSH = `#!/usr/bin/env bash
sleep 2
while [ "$1" != -W ]; do shift; done
exec 3<>"/dev/tcp/${2/://}"
cat <&3 &
cat >&3
kill $!
`

type leaderOnly struct {
	pb.UnimplementedClusterServiceServer
}

func (leaderOnly) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{LeaderId: "a"}, nil
}

func TestThroughSSH_WaitsForASlowLogin(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "ssh"), []byte(slowSSH), 0o700))
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	server := grpc.NewServer()
	pb.RegisterClusterServiceServer(server, leaderOnly{})
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	o := client.Options{Endpoints: []string{l.Addr().String()}, AllowPlaintext: true}
	ThroughSSH(&o)
	c, err := client.Dial(o)
	must(t, err)
	defer c.Close()
	if st, err := (cluster{c}).status(t.Context()); st.GetLeaderId() != "a" {
		t.Fatal(st, err)
	}
}
