// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/node"
)

const (
	// tracesPatience is how long the end of the process waits for the last traces to be taken.
	tracesPatience = 2 * time.Second
	// tracesTold is the least time between two lines about traces that nobody takes.
	tracesTold = time.Minute
)

// traces hands the spans of the gate to a collector. nil: nobody has asked for them.
type traces struct{ provider *sdk.TracerProvider }

// wantsTraces reports whether the standard variables of OpenTelemetry name a collector. Without one
// there is no default: a node does not look for collectors by itself.
func wantsTraces() (bool, error) {
	if strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") {
		return false, nil
	}
	switch exporter := os.Getenv("OTEL_TRACES_EXPORTER"); exporter {
	case "":
		return os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT")+os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") != "", nil
	case "otlp":
		return true, nil
	case "none":
		return false, nil
	default:
		return false, fmt.Errorf("OTEL_TRACES_EXPORTER is %q: use otlp, or none", exporter)
	}
}

// openTraces lets the gate of cfg make spans if the environment says where to send them. It does
// not wait for the collector; what that does not take in time is dropped.
func openTraces(ctx context.Context, cfg *node.Config) (*traces, error) {
	wanted, err := wantsTraces()
	if err != nil || !wanted || cfg.Gate.Listen == "" {
		return nil, err
	}
	var client otlptrace.Client
	protocol := os.Getenv("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL")
	protocol = cmp.Or(protocol, os.Getenv("OTEL_EXPORTER_OTLP_PROTOCOL"))
	switch protocol {
	case "", "http/protobuf":
		client = otlptracehttp.NewClient()
	case "grpc":
		client = otlptracegrpc.NewClient()
	default:
		return nil, fmt.Errorf("OTEL_EXPORTER_OTLP_PROTOCOL is %q: use http/protobuf or grpc", protocol)
	}
	exporter, err := otlptrace.New(ctx, client)
	if err != nil {
		return nil, fmt.Errorf("create trace exporter: %w", err)
	}
	// What OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES say counts more.
	from, err := resource.New(ctx, resource.WithTelemetrySDK(), resource.WithAttributes(
		attribute.String("service.name", "hanode"), attribute.String("service.instance.id", cfg.NodeID),
		attribute.String("service.version", build.Version()),
	), resource.WithFromEnv())
	if err != nil {
		return nil, fmt.Errorf("read OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	otel.SetErrorHandler(seldom(cfg.Logger))
	// The sampler, and the limits of the queue, are read from the environment by the library.
	t := &traces{sdk.NewTracerProvider(sdk.WithBatcher(exporter), sdk.WithResource(from))}
	cfg.Gate.Tracer = t.provider.Tracer("github.com/hastate/hastate/gate")
	return t, nil
}

// seldom logs one trouble a minute: a collector that is down is one for every few spans.
func seldom(log *slog.Logger) otel.ErrorHandler {
	var last atomic.Int64
	return otel.ErrorHandlerFunc(func(err error) {
		now := time.Now().UnixNano()
		before := last.Load()
		if (before == 0 || time.Duration(now-before) >= tracesTold) && last.CompareAndSwap(before, now) {
			log.Warn("cannot export gate traces to the collector", "error", err)
		}
	})
}

// close sends what is left, for a short time.
func (t *traces) close() {
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), tracesPatience)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		otel.Handle(err)
	}
}
