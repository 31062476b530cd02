// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"errors"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// nested encodes content as a field of a field and so on, outermost first.
func nested(content []byte, path ...protowire.Number) []byte {
	for _, number := range slices.Backward(path) {
		content = protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), content)
	}
	return content
}

// verbatim is a message that is sent as these bytes.
func verbatim(b []byte) proto.Message {
	m := &emptypb.Empty{}
	m.ProtoReflect().SetUnknown(b)
	return m
}

// distinctEntries encodes n map entries as the given field.
func distinctEntries(field protowire.Number, n int) (b []byte) {
	for i := range n {
		b = append(b, nested([]byte(strconv.Itoa(i)), field, 1)...)
	}
	return b
}

func TestEveryListOfARequestHasALimit(t *testing.T) {
	found := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			if f.Cardinality() == protoreflect.Repeated {
				found[f.FullName()] = true
				if limitOf(f.FullName()) < 0 {
					t.Errorf("%s has no row in countLimits", f.FullName())
				}
			}
			if f.Message() != nil {
				visit(f.Message())
			}
		}
	}
	for _, name := range []protoreflect.FullName{"GroupService", "SessionService", "ModelService", "ClusterService"} {
		service, err := protoregistry.GlobalFiles.FindDescriptorByName("hastate.v1." + name)
		if err != nil {
			t.Fatal(err)
		}
		methods := service.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			visit(methods.Get(i).Input())
		}
	}
	for _, l := range countLimits {
		for _, field := range l.fields {
			if !found[field] {
				t.Errorf("no request has the field %s", field)
			}
		}
	}
}

// TestLimitsComeBeforeDecoding: refusing a request takes little more memory than carrying it.
func TestLimitsComeBeforeDecoding(t *testing.T) {
	const many = 300_000
	emptyPut := nested(nil, 2, 1)
	oneLabelEach := bytes.Repeat(nested(distinctEntries(9, 1), 2), many) // the decoder merges these sessions
	for _, c := range []struct {
		name, method string
		request      []byte
		want         hastate.LimitError
	}{
		{
			"size", pb.SessionService_Batch_FullMethodName, bytes.Repeat(emptyPut, 2<<20),
			hastate.LimitError{Limit: "bytes of a message", Maximum: hastate.MaxMessageBytes, Actual: 8 << 20},
		},
		{
			"size on the wire", pb.SessionService_Get_FullMethodName, bytes.Repeat(nested([]byte("ab"), 1), 2<<20),
			hastate.LimitError{Limit: "bytes of a message", Maximum: hastate.MaxMessageBytes, Actual: 8 << 20},
		},
		{
			"size in a stream", pb.SessionService_Pipeline_FullMethodName, bytes.Repeat(nested(nil, 1), 4<<20),
			hastate.LimitError{Limit: "bytes of a message", Maximum: hastate.MaxMessageBytes, Actual: 8 << 20},
		},
		{
			"operations", pb.SessionService_Batch_FullMethodName, bytes.Repeat(emptyPut, many),
			hastate.LimitError{Limit: "operations of a batch", Maximum: hastate.MaxBatchOps, Actual: many},
		},
		{
			"labels", pb.SessionService_Batch_FullMethodName, nested(distinctEntries(9, many), 2, 1, 2),
			hastate.LimitError{Limit: "entries of labels", Maximum: hastate.MaxMapEntries, Actual: many},
		},
		{
			"merged labels", pb.SessionService_Put_FullMethodName, oneLabelEach,
			hastate.LimitError{Limit: "entries of labels", Maximum: hastate.MaxMapEntries, Actual: many},
		},
		{
			"items", pb.SessionService_Pipeline_FullMethodName, bytes.Repeat(nested(nil, 1), many),
			hastate.LimitError{Limit: "items of a message", Maximum: maxPipelineItems, Actual: many},
		},
		{
			"groups", pb.GroupService_Watch_FullMethodName, bytes.Repeat(nested(nil, 1), many),
			hastate.LimitError{Limit: "watched groups", Maximum: maxWatchedGroups, Actual: many},
		},
		{
			"watches of all kinds",
			pb.SessionService_SharedWatch_FullMethodName,
			slices.Concat(nested(make([]byte, many), 1), nested(nil, 2), nested(nil, 3)),
			hastate.LimitError{Limit: "entries of a message", Maximum: maxSharedEntries, Actual: many + 2},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, "n1")
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			stream, err := r.conn.NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, c.method)
			if err != nil {
				t.Fatal(err)
			}
			err = stream.SendMsg(verbatim(c.request))
			for err == nil {
				err = stream.RecvMsg(&emptypb.Empty{})
			}
			runtime.ReadMemStats(&after)
			var got *hastate.LimitError
			if !errors.As(hastate.FromStatus(err), &got) || *got != c.want {
				t.Errorf("got %v, want %v", err, &c.want)
			}
			if used := after.TotalAlloc - before.TotalAlloc; used > uint64(6*len(c.request)+4<<20) {
				t.Errorf("a request of %d bytes allocated %d", len(c.request), used)
			}
		})
	}
}

// TestPipeline_AnItemOverALimitFailsAlone: the stream and the other items of its message go on.
func TestPipeline_AnItemOverALimitFailsAlone(t *testing.T) {
	stream, err := pb.NewSessionServiceClient(newRig(t, "n1").conn).Pipeline(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	labels := func(id uint64, n int) *pb.PipelineItem {
		s := &pb.Session{Id: "s", Labels: map[string]string{}}
		for i := range n {
			s.Labels[strconv.Itoa(i)] = "v"
		}
		return &pb.PipelineItem{Id: id, Ops: []*pb.SessionOp{{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: s}}}}}
	}
	atLimit, tooMany, second := labels(1, hastate.MaxMapEntries), labels(2, 0), labels(3, hastate.MaxMapEntries+1)
	tooMany.Ops = slices.Repeat(tooMany.GetOps(), hastate.MaxBatchOps+1)
	second.Ops = slices.Concat(atLimit.GetOps(), second.GetOps())
	if err := stream.Send(&pb.PipelineRequest{Items: []*pb.PipelineItem{tooMany, second, atLimit}}); err != nil {
		t.Fatal(err)
	}
	want := map[uint64]string{1: "", 2: "operations of a batch is 257", 3: "operation 1: entries of labels is 17"}
	for len(want) > 0 {
		res, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range res.GetResults() {
			text, ok := want[r.GetId()]
			refused := text != ""
			if !ok ||
				!strings.Contains(r.GetMessage(), text) ||
				r.GetSettled() != refused ||
				(r.GetCode() != uint32(codes.OK)) != refused {
				t.Errorf("got %v, want %q", r, text)
			}
			delete(want, r.GetId())
		}
	}
}

// FuzzCountPlan: what passes the check is within the limits once decoded.
func FuzzCountPlan(f *testing.F) {
	f.Add(nested(distinctEntries(9, hastate.MaxMapEntries), 2, 1, 2))
	f.Add(nested(slices.Concat(nested(distinctEntries(9, 9), 1, 2), nested(distinctEntries(9, 17)[45:], 1, 2)), 2))
	f.Add([]byte{0x12, 0x7f})
	f.Fuzz(func(t *testing.T, message []byte) {
		var batch pb.BatchRequest
		if planOf(batch.ProtoReflect().Descriptor()).check(message) != nil || proto.Unmarshal(message, &batch) != nil {
			return
		}
		for i, op := range batch.GetOps() {
			s := op.GetPut().GetSession()
			if i >= hastate.MaxBatchOps || max(len(s.GetLabels()), len(s.GetPointers())) > hastate.MaxMapEntries {
				t.Fatalf("operation %d passed: %v", i, op)
			}
		}
	})
}
