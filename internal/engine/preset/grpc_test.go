// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"errors"
	"net"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// listen serves gRPC until the end of the test.
func listen(t *testing.T, s *grpc.Server) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var served sync.WaitGroup
	served.Go(func() { _ = s.Serve(l) })
	t.Cleanup(func() {
		s.Stop()
		served.Wait()
	})
	return l.Addr().String()
}

func TestGRPCHealth(t *testing.T) {
	s, h := grpc.NewServer(), health.NewServer()
	grpc_health_v1.RegisterHealthServer(s, h)
	h.SetServingStatus("engine", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	addr := listen(t, s)
	for _, c := range []struct {
		service, reason string
		reach           Reach
		state           pb.InstanceState
	}{
		{"", "SERVING", Answered, ready},
		{"engine", "NOT_SERVING", Answered, loading},
		{"other", "no such service", Silent, 0},
	} {
		probe := open(t, "grpc-health", Config{Target: addr, Model: c.service}).Probe(soon(t))
		if probe.Reach != c.reach || probe.State != c.state || !strings.Contains(probe.Reason, c.reason) {
			t.Errorf("%q: got %+v", c.service, probe)
		}
	}
	engine := open(t, "grpc-health", Config{Target: addr, Model: "engine"})
	for _, c := range []struct {
		serving grpc_health_v1.HealthCheckResponse_ServingStatus
		state   pb.InstanceState
	}{{grpc_health_v1.HealthCheckResponse_SERVING, ready}, {grpc_health_v1.HealthCheckResponse_NOT_SERVING, failed}} {
		h.SetServingStatus("engine", c.serving)
		if probe := engine.Probe(soon(t)); probe.State != c.state {
			t.Errorf("%v: got %+v", c.serving, probe)
		}
	}
	if name, _, err := Recognise(soon(t), Config{Target: addr}); name != "grpc-health" || err != nil {
		t.Errorf("recognised as %s, %v", name, err)
	}
	probe := open(t, "grpc-health", Config{Target: listen(t, grpc.NewServer())}).Probe(soon(t))
	if !strings.Contains(probe.Reason, "no health service") {
		t.Errorf("without the service: got %+v", probe)
	}
}

// message builds a protobuf message from texts and nested messages.
func message(fields map[protowire.Number]any) []byte {
	var m []byte
	for n := protowire.Number(1); n < 20; n++ {
		switch v := fields[n].(type) {
		case string:
			m = protowire.AppendString(protowire.AppendTag(m, n, protowire.BytesType), v)
		case []byte:
			m = protowire.AppendBytes(protowire.AppendTag(m, n, protowire.BytesType), v)
		case int:
			m = protowire.AppendVarint(protowire.AppendTag(m, n, protowire.VarintType), uint64(v))
		}
	}
	return m
}

// oipServer answers the protocol's calls with ready-made messages and keeps the requests.
type oipServer struct {
	mu       sync.Mutex
	answers  map[string][]byte
	requests map[string][]byte
}

func (o *oipServer) handle(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	method = strings.TrimPrefix(method, "/inference.GRPCInferenceService/")
	var request, response emptypb.Empty
	if err := stream.RecvMsg(&request); err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	answer, found := o.answers[method]
	if !found {
		return status.Error(codes.Unimplemented, "unknown method")
	}
	o.requests[method] = request.ProtoReflect().GetUnknown()
	response.ProtoReflect().SetUnknown(answer)
	return stream.SendMsg(&response)
}

func TestOIPOverGRPC(t *testing.T) {
	shape := protowire.AppendVarint(protowire.AppendVarint(nil, ^uint64(0)), 2) // -1, 2
	o := &oipServer{requests: make(map[string][]byte), answers: map[string][]byte{
		"ServerLive":  message(map[protowire.Number]any{1: 1}),
		"ServerReady": message(map[protowire.Number]any{1: 1}),
		"ModelReady":  message(map[protowire.Number]any{1: 1}),
		"RepositoryIndex": message(map[protowire.Number]any{
			1: message(map[protowire.Number]any{1: "resnet", 2: "2", 3: "READY"}),
		}),
		"ModelMetadata": message(map[protowire.Number]any{
			1: "resnet",
			4: message(map[protowire.Number]any{1: "x", 2: "FP32", 3: shape}),
		}),
		"ModelInfer":          message(map[protowire.Number]any{1: "resnet"}),
		"RepositoryModelLoad": {},
	}}
	addr := listen(t, grpc.NewServer(grpc.UnknownServiceHandler(o.handle)))
	s := open(t, "oip", Config{Target: addr})
	if probe := s.Probe(soon(t)); probe.State != ready || modelText(probe.Models) != "resnet:2" {
		t.Errorf("got %+v", probe)
	}
	if err := s.Canary(soon(t)); err != nil {
		t.Error(err)
	}
	want := message(map[protowire.Number]any{
		1: "resnet",
		5: message(map[protowire.Number]any{1: "x", 2: "FP32", 3: []byte{1, 2}}),
		7: make([]byte, 8),
	})
	if got := o.requests["ModelInfer"]; string(got) != string(want) {
		t.Errorf("it was asked\n%q, want\n%q", got, want)
	}
	if err := s.Load(soon(t), &pb.ModelRef{Name: "resnet", Version: "2"}); err != nil {
		t.Error(err)
	}
	if err := s.Unload(soon(t), &pb.ModelRef{Name: "resnet"}); !errors.Is(err, ErrUnsupported) {
		t.Errorf("unload: got %v", err)
	}
	if name, _, err := Recognise(soon(t), Config{Target: addr}); name != "oip" || err != nil {
		t.Errorf("recognised as %s, %v", name, err)
	}
	o.mu.Lock()
	o.answers["RepositoryIndex"] = []byte{0xff}
	o.mu.Unlock()
	probe := open(t, "oip", Config{Target: addr}).Probe(soon(t))
	if probe.State != ready || !strings.Contains(probe.Warning, "cannot list") {
		t.Errorf("garbage: got %+v", probe)
	}
}
