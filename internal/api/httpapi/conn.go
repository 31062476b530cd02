// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"context"
	"errors"
	"io"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"
)

// queryKey is the context key of a request's url.Values.
type queryKey struct{}

// withoutQuery returns the context for a call that does not take its arguments from the query.
func withoutQuery(ctx context.Context) context.Context {
	return context.WithValue(ctx, queryKey{}, nil)
}

// strictConn drops the metadata that the gateway derives from headers, and refuses the unknown
// query parameters that the gateway ignores.
type strictConn struct{ conn grpc.ClientConnInterface }

func (c strictConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	if err := checkQuery(ctx, req); err != nil {
		return err
	}
	return c.conn.Invoke(metadata.NewOutgoingContext(ctx, nil), method, req, reply, opts...)
}

func (c strictConn) NewStream(
	ctx context.Context,
	desc *grpc.StreamDesc,
	method string,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := c.conn.NewStream(metadata.NewOutgoingContext(ctx, nil), desc, method, opts...)
	if err != nil {
		return nil, err
	}
	return strictStream{stream}, nil
}

type strictStream struct{ grpc.ClientStream }

func (s strictStream) SendMsg(req any) error {
	if err := checkQuery(s.Context(), req); err != nil {
		return err
	}
	return s.ClientStream.SendMsg(req)
}

// Header returns the error of a stream that ends before its first message, so that it gets the
// HTTP status and body of any other error.
func (s strictStream) Header() (metadata.MD, error) {
	header, err := s.ClientStream.Header()
	if header == nil && err == nil {
		if err = s.RecvMsg(&emptypb.Empty{}); errors.Is(err, io.EOF) {
			err = nil
		}
	}
	return header, err
}

func checkQuery(ctx context.Context, req any) error {
	query, _ := ctx.Value(queryKey{}).(url.Values)
	for name := range query {
		if !hasField(req.(proto.Message).ProtoReflect().Descriptor(), name) {
			return status.Errorf(codes.InvalidArgument, "unknown query parameter %.100q: see /v1/openapi.json", name)
		}
	}
	return nil
}

// hasField reports whether a dotted path names a field, in either spelling. An entry of a map is
// written as labels[name].
func hasField(message protoreflect.MessageDescriptor, path string) bool {
	path, key, entry := strings.Cut(path, "[")
	name, rest, nested := strings.Cut(path, ".")
	field := message.Fields().ByTextName(name)
	if field == nil {
		field = message.Fields().ByJSONName(name)
	}
	if entry {
		return field != nil && field.IsMap() && !nested && strings.HasSuffix(key, "]") && !strings.Contains(key, "[")
	}
	return field != nil && (!nested || field.Message() != nil && hasField(field.Message(), rest))
}
