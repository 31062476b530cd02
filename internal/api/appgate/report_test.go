// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/metrictest"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// brokenLink fails each report. With a server, only the response is lost.
type brokenLink struct {
	peerpb.AppGateServiceClient
	server *Server
}

func (l brokenLink) ReportAppGate(
	ctx context.Context,
	req *peerpb.ReportAppGateRequest,
	_ ...grpc.CallOption,
) (*peerpb.ReportAppGateResponse, error) {
	if l.server != nil {
		_, _ = l.server.ReportAppGate(ctx, req)
	}
	return nil, errors.New("connection lost")
}

func TestReport_CountsOnceAfterAFailure(t *testing.T) {
	server := &Server{Traffic: new(traffic.Meter), Exists: func(string) bool { return true }}
	counter := server.Traffic.Metrics.Counter("c_total", "help", "group")
	l, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	api := grpc.NewServer()
	peerpb.RegisterAppGateServiceServer(api, server)
	go func() { _ = api.Serve(l) }()
	defer api.Stop()

	for lost, link := range map[string]brokenLink{"request": {}, "response": {server: server}} {
		r := newReporter()
		r.follower = &follower{
			cfg:     Config{Credentials: insecure.NewCredentials(), Logger: slog.New(slog.DiscardHandler)},
			members: []*member{{address: l.Addr().String(), client: link, table: &proxy.AppTable{Quorum: true}}},
		}
		r.meter.Count("g", &pb.RequestCounts{Served: 1}, 0)
		r.meter.Metrics.Counter("c_total", "help", "group").Add(1, "g")
		r.report(t.Context(), false)
		r.resending.Wait()
		if served := server.Traffic.Take()["g"].GetServed(); served != 1 {
			t.Errorf("after a lost %s, the member has counted %d requests", lost, served)
		}
	}
	metrictest.Expect(t, metrictest.Scrape(t, counter), map[string]float64{`c_total{group="g"}`: 2})
}
