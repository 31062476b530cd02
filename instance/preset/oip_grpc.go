// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bytes"
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// oipGRPC carries the protocol over gRPC. The few messages that it needs are written and read field by field, so
// that no generated code of the protocol is needed: a message without fields of its own carries
// them as unknown ones.
type oipGRPC struct {
	lacks
	*grpcClient
}

// The numbers of fields that several messages share.
const (
	fieldName    = 1
	fieldVersion = 2
)

// call sends the fields of a request and returns those of the answer.
func (w *oipGRPC) call(ctx context.Context, method string, fields []byte) ([]byte, error) {
	var request, response emptypb.Empty
	request.ProtoReflect().SetUnknown(fields)
	if err := w.conn.Invoke(ctx, "/inference.GRPCInferenceService/"+method, &request, &response); err != nil {
		return nil, fmt.Errorf("%s: %w", method, err)
	}
	return response.ProtoReflect().GetUnknown(), nil
}

func text(fields []byte, number protowire.Number, s string) []byte {
	return protowire.AppendString(protowire.AppendTag(fields, number, protowire.BytesType), s)
}

// each calls f with every field of a message: number for those that are numbers, value for the others.
func each(message []byte, f func(field protowire.Number, number uint64, value []byte)) error {
	for len(message) > 0 {
		field, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return fmt.Errorf("read the response: %w", protowire.ParseError(n))
		}
		message = message[n:]
		var number uint64
		var value []byte
		switch kind {
		case protowire.VarintType:
			number, n = protowire.ConsumeVarint(message)
		case protowire.BytesType:
			value, n = protowire.ConsumeBytes(message)
		default:
			n = protowire.ConsumeFieldValue(field, kind, message)
		}
		if n < 0 {
			return fmt.Errorf("read the response: %w", protowire.ParseError(n))
		}
		f(field, number, value)
		message = message[n:]
	}
	return nil
}

// yes asks a question whose answer is one flag.
func (w *oipGRPC) yes(ctx context.Context, method string, fields []byte) (bool, error) {
	message, err := w.call(ctx, method, fields)
	if err != nil {
		return false, err
	}
	answer := false
	err = each(message, func(field protowire.Number, number uint64, _ []byte) {
		if field == 1 {
			answer = number != 0
		}
	})
	return answer, err
}

func (w *oipGRPC) alive(ctx context.Context) *Look {
	live, err := w.yes(ctx, "ServerLive", nil)
	var l Look
	switch {
	case status.Code(err) == codes.Unimplemented:
		l = Look{Reach: Silent, Reason: w.cfg.Target + ": the server speaks gRPC but not the Open Inference Protocol: use preset grpc-health"}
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
	method, fields := "ServerReady", []byte(nil)
	if model != "" {
		method, fields = "ModelReady", text(nil, fieldName, model)
	}
	ready, err := w.yes(ctx, method, fields)
	if code := status.Code(err); code == codes.NotFound || code == codes.InvalidArgument {
		return false, fmt.Sprintf("%s %s: %s", method, model, words(err)), nil
	}
	return ready, fmt.Sprintf("%s %s: %t", method, model, ready), err
}

func (w *oipGRPC) index(ctx context.Context) ([]entry, error) {
	message, err := w.call(ctx, "RepositoryIndex", nil)
	if status.Code(err) == codes.Unimplemented {
		return nil, w.no("cannot list its models")
	}
	if err != nil {
		return nil, err
	}
	var entries []entry
	var inner error
	err = each(message, func(field protowire.Number, _ uint64, value []byte) {
		if field != 1 {
			return
		}
		var e entry
		texts := map[protowire.Number]*string{fieldName: &e.Name, fieldVersion: &e.Version, 3: &e.State, 4: &e.Reason}
		if eerr := each(value, func(field protowire.Number, _ uint64, value []byte) {
			if to := texts[field]; to != nil {
				*to = string(value)
			}
		}); eerr != nil {
			inner = eerr
		}
		entries = append(entries, e)
	})
	if err == nil {
		err = inner
	}
	return entries, err
}

func (w *oipGRPC) inputs(ctx context.Context, model string) ([]tensor, error) {
	message, err := w.call(ctx, "ModelMetadata", text(nil, fieldName, model))
	if err != nil {
		return nil, grpcCanaryResult(err)
	}
	var inputs []tensor
	var inner error
	err = each(message, func(field protowire.Number, _ uint64, value []byte) {
		if field != 4 {
			return
		}
		t, terr := readTensor(value)
		if terr != nil {
			inner = terr
		}
		inputs = append(inputs, t)
	})
	if err == nil {
		err = inner
	}
	return inputs, err
}

func readTensor(message []byte) (tensor, error) {
	var t tensor
	err := each(message, func(field protowire.Number, number uint64, value []byte) {
		switch field {
		case fieldName:
			t.Name = string(value)
		case 2:
			t.Datatype = string(value)
		case 3:
			if value == nil { // one number, not packed
				t.Shape = append(t.Shape, int64(number)) //nolint:gosec // the protocol's encoding of negative numbers
			}
			for len(value) > 0 {
				d, n := protowire.ConsumeVarint(value)
				if n < 0 {
					return
				}
				t.Shape = append(t.Shape, int64(d)) //nolint:gosec // the same
				value = value[n:]
			}
		}
	})
	return t, err
}

// sizes are the bytes of one element; strings are preceded by their length.
var sizes = map[string]int{
	"BOOL": 1, "UINT8": 1, "INT8": 1, "UINT16": 2, "INT16": 2, "FP16": 2, "BF16": 2, "UINT32": 4, "INT32": 4, "FP32": 4,
	"UINT64": 8, "INT64": 8, "FP64": 8, "BYTES": 4,
}

func (w *oipGRPC) infer(ctx context.Context, model string, inputs []tensor) error {
	request := text(nil, fieldName, model)
	var contents []byte
	for _, t := range inputs {
		t, n, ok := t.smallest()
		size := sizes[t.Datatype]
		if !ok || size == 0 {
			return w.no("has a model, %s, whose input %s (%s) is not suitable for a canary: choose another model", model, t.Name, t.Datatype)
		}
		var shape []byte
		for _, d := range t.Shape {
			shape = protowire.AppendVarint(shape, uint64(d)) //nolint:gosec // at least 1
		}
		field := text(text(nil, fieldName, t.Name), 2, t.Datatype)
		field = protowire.AppendBytes(protowire.AppendTag(field, 3, protowire.BytesType), shape)
		request = protowire.AppendBytes(protowire.AppendTag(request, 5, protowire.BytesType), field)
		contents = protowire.AppendBytes(protowire.AppendTag(contents, 7, protowire.BytesType), bytes.Repeat([]byte{0}, n*size))
	}
	_, err := w.call(ctx, "ModelInfer", append(request, contents...))
	if status.Code(err) == codes.Unimplemented {
		return w.no("cannot take a unary request for %s, which streams its response: use its HTTP port, or choose another model (%s)", model, words(err))
	}
	return grpcCanaryResult(err)
}

// grpcCanaryResult is canaryResult for a gRPC call.
func grpcCanaryResult(err error) error {
	if err == nil {
		return nil
	}
	code, said := status.Code(err), strings.ToLower(words(err))
	switch {
	case code == codes.InvalidArgument, code == codes.OutOfRange, code == codes.Unavailable && strings.Contains(said, "restricted"):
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
	_, err := w.call(ctx, method, text(nil, 2, model))
	if status.Code(err) == codes.Unimplemented {
		return w.no("cannot %s models: it has no repository extension", action)
	}
	return err
}
