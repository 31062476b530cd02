// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/hastate/hastate/internal/engine/preset/oippb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// oipGRPC carries the protocol over gRPC.
type oipGRPC struct {
	lacks
	*grpcClient
}

func (w *oipGRPC) call(ctx context.Context, method string, request, response proto.Message) error {
	if err := w.conn.Invoke(ctx, "/inference.GRPCInferenceService/"+method, request, response); err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	return nil
}

// yes asks a question whose answer is one flag. model is empty for questions about the server.
func (w *oipGRPC) yes(ctx context.Context, method, model string) (bool, error) {
	var response oippb.FlagResponse
	err := w.call(ctx, method, &oippb.ModelRequest{Name: model}, &response)
	return response.GetValue(), err
}

func (w *oipGRPC) alive(ctx context.Context) *Probe {
	live, err := w.yes(ctx, "ServerLive", "")
	var l Probe
	switch {
	case status.Code(err) == codes.Unimplemented:
		l = Probe{
			Reach: Silent,
			Reason: w.cfg.Target +
				": the server speaks gRPC but not the Open Inference Protocol: use preset grpc-health",
		}
	case err != nil:
		l = w.lost(ctx, err)
	case live:
		return nil
	default:
		l = seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "ServerLive: false")
	}
	return &l
}

func (w *oipGRPC) ready(ctx context.Context, model string) (bool, string, error) {
	method := "ServerReady"
	if model != "" {
		method = "ModelReady"
	}
	ready, err := w.yes(ctx, method, model)
	if code := status.Code(err); code == codes.NotFound || code == codes.InvalidArgument {
		return false, fmt.Sprintf("%s %s: %s", method, model, words(err)), nil
	}
	return ready, fmt.Sprintf("%s %s: %t", method, model, ready), err
}

func (w *oipGRPC) index(ctx context.Context) ([]entry, error) {
	var response oippb.RepositoryIndexResponse
	err := w.call(ctx, "RepositoryIndex", &emptypb.Empty{}, &response)
	if status.Code(err) == codes.Unimplemented {
		return nil, w.no("cannot list its models")
	}
	var entries []entry
	for _, m := range response.GetModels() {
		entries = append(entries, entry{
			Name:    m.GetName(),
			Version: m.GetVersion(),
			State:   m.GetState(),
			Reason:  m.GetReason(),
		})
	}
	return entries, err
}

func (w *oipGRPC) inputs(ctx context.Context, model string) ([]tensor, error) {
	var response oippb.ModelMetadataResponse
	if err := w.call(ctx, "ModelMetadata", &oippb.ModelRequest{Name: model}, &response); err != nil {
		return nil, grpcCanaryResult(err)
	}
	var inputs []tensor
	for _, t := range response.GetInputs() {
		inputs = append(inputs, tensor{Name: t.GetName(), Datatype: t.GetDatatype(), Shape: t.GetShape()})
	}
	return inputs, nil
}

// sizes are the bytes of one element; strings are preceded by their length.
var sizes = map[string]int{
	"BOOL": 1, "UINT8": 1, "INT8": 1, "UINT16": 2, "INT16": 2, "FP16": 2, "BF16": 2, "UINT32": 4, "INT32": 4, "FP32": 4,
	"UINT64": 8, "INT64": 8, "FP64": 8, "BYTES": 4,
}

func (w *oipGRPC) infer(ctx context.Context, model string, inputs []tensor) error {
	request := &oippb.ModelInferRequest{ModelName: model}
	for _, t := range inputs {
		t, n, ok := t.smallest()
		size := sizes[t.Datatype]
		if !ok || size == 0 {
			return w.no("has a model, %s, whose input %s (%s) is not suitable for a canary: choose another model",
				model, t.Name, t.Datatype)
		}
		request.Inputs = append(request.Inputs, &oippb.Tensor{Name: t.Name, Datatype: t.Datatype, Shape: t.Shape})
		request.RawInputContents = append(request.RawInputContents, make([]byte, n*size))
	}
	err := w.call(ctx, "ModelInfer", request, &emptypb.Empty{})
	if status.Code(err) == codes.Unimplemented {
		return w.no("cannot take a unary request for %s, which streams its response: "+
			"use its HTTP port, or choose another model (%s)",
			model, words(err))
	}
	return grpcCanaryResult(err)
}

// grpcCanaryResult is canaryResult for a gRPC call.
func grpcCanaryResult(err error) error {
	if err == nil {
		return nil
	}
	code := status.Code(err)
	said := strings.ToLower(words(err))
	switch {
	case code == codes.InvalidArgument, code == codes.OutOfRange,
		code == codes.Unavailable && strings.Contains(said, "restricted"):
		return fmt.Errorf("%w: the model rejects the canary: %w", ErrUnsupported, err)
	case code == codes.ResourceExhausted, code == codes.Unavailable && strings.Contains(said, "queue"):
		return fmt.Errorf("%w: %w", ErrBusy, err)
	case code == codes.Unauthenticated, code == codes.PermissionDenied:
		return fmt.Errorf("%w: %w", ErrKey, err)
	case code == codes.DeadlineExceeded:
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, err)
	}
	return err
}

func (w *oipGRPC) shift(ctx context.Context, action, model string) error {
	method := map[string]string{"load": "RepositoryModelLoad", "unload": "RepositoryModelUnload"}[action]
	err := w.call(ctx, method, &oippb.RepositoryModelRequest{ModelName: model}, &emptypb.Empty{})
	if status.Code(err) == codes.Unimplemented {
		return w.no("cannot %s models: it has no repository extension", action)
	}
	return err
}
