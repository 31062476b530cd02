// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/test/bufconn"

	"github.com/hastate/hastate/internal/testutil/metrictest"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestMetrics(t *testing.T) {
	s := NewServer(new(fakeNode).config())
	healthpb.RegisterHealthServer(s, health.NewServer())
	pb.RegisterGroupServiceServer(s, pb.UnimplementedGroupServiceServer{})
	l := bufconn.Listen(1 << 20)
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	conn, err := grpc.NewClient("passthrough:///n1", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	// The metrics report the outcomes.
	for _, service := range []string{"", "", "missing"} {
		_, _ = healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{Service: service})
	}
	_, _ = openProbe(t.Context(), conn, pb.GroupService_Watch_FullMethodName, false)("")
	_, _ = openProbe(t.Context(), conn, "/made.Up/Method", false)("")
	s.Stop()
	<-served
	metrictest.Expect(t, metrictest.Scrape(t, s.Collectors()...), map[string]float64{
		`hastate_rpc_requests_total{code="OK",method="grpc.health.v1.Health/Check"}`:       2,
		`hastate_rpc_requests_total{code="NotFound",method="grpc.health.v1.Health/Check"}`: 1,
		`hastate_rpc_seconds_count{method="grpc.health.v1.Health/Check"}`:                  3,
		`hastate_rpc_requests_total{code="Unimplemented",method="GroupService/Watch"}`:     1,
		`hastate_rpc_seconds_count{method="GroupService/Watch"}`:                           metrictest.Absent,
		`hastate_rpc_requests_total{code="Unimplemented",method="made.Up/Method"}`:         metrictest.Absent,
	})
}

func BenchmarkMetricsRecord(b *testing.B) {
	x, m := newMetrics(), &Method{Name: pb.SessionService_Get_FullMethodName, Audience: Public}
	b.ReportAllocs()
	for b.Loop() {
		x.record(m, time.Now(), nil)
	}
}
