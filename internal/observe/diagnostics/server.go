// SPDX-License-Identifier: Apache-2.0

// Package diagnostics has both ends of "hactl debug": the service on each node, and the archive.
package diagnostics

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"runtime/pprof"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/observe/trend"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Server implements pb.DiagnosticsServiceServer.
type Server struct {
	pb.UnimplementedDiagnosticsServiceServer
	Trend   trend.Sampler
	Metrics prometheus.Gatherer
	// Configuration has no secrets, and may be nil.
	Configuration []byte
}

// GetTrend implements pb.DiagnosticsServiceServer.
func (s Server) GetTrend(ctx context.Context, req *pb.GetTrendRequest) (*pb.GetTrendResponse, error) {
	group := cmp.Or(req.GetGroup(), hastate.DefaultGroup)
	if req.GetAskOthers() {
		return s.Trend.Merged(ctx, group), nil
	}
	// The record is shared, and the response gets a header.
	record := s.Trend.Record.Group(group)
	return &pb.GetTrendResponse{Samples: record.GetSamples(), LostServers: record.GetLostServers()}, nil
}

// GetDiagnostics implements pb.DiagnosticsServiceServer.
func (s Server) GetDiagnostics(context.Context, *pb.GetDiagnosticsRequest) (*pb.GetDiagnosticsResponse, error) {
	// This format merges equal stacks, shows no arguments, and does not pause the process for long.
	const mergedStacks = 1
	var goroutines, metrics bytes.Buffer
	if err := pprof.Lookup("goroutine").WriteTo(&goroutines, mergedStacks); err != nil {
		return nil, fmt.Errorf("list goroutines: %w", err)
	}

	families, err := s.Metrics.Gather()
	if err != nil {
		fmt.Fprintf(&metrics, "# Some metrics are missing: %q\n", err)
	}
	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(&metrics, family); err != nil {
			return nil, fmt.Errorf("format metrics: %w", err)
		}
	}
	return &pb.GetDiagnosticsResponse{
		Metrics:       metrics.Bytes(),
		Goroutines:    goroutines.Bytes(),
		Configuration: s.Configuration,
	}, nil
}
