// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

const oipService = "/inference.GRPCInferenceService/"

// messageNaming returns a protobuf message with a model in field 1, and a tensor.
func messageNaming(model, tensor string) []byte {
	message := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), model)
	return protowire.AppendString(protowire.AppendTag(message, 7, protowire.BytesType), tensor)
}

// framed returns a gRPC message with its header.
func framed(compressed byte, message []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{compressed}, uint32(len(message))), message...)
}

// tellFirstMessage responds to the first message of a call with its group and that message's size.
func tellFirstMessage(_, group string, w http.ResponseWriter, r *http.Request) {
	header := make([]byte, 5)
	_, _ = io.ReadFull(r.Body, header)
	size, _ := io.CopyN(io.Discard, r.Body, int64(binary.BigEndian.Uint32(header[1:])))
	w.Header().Set("Content-Type", "application/grpc")
	fmt.Fprint(w, group, " ", size)
}

// call sends one gRPC message with the key "all", and returns the status and the response. With
// stream, the request stays open until then.
func (f *fleet) call(method string, message []byte, stream bool, headers ...string) string {
	f.t.Helper()
	body, writer := io.Pipe()
	defer writer.Close()
	go func() {
		_, _ = writer.Write(message)
		if !stream {
			_ = writer.Close()
		}
	}()

	req, err := http.NewRequestWithContext(f.t.Context(), http.MethodPost, "http://"+f.entry.Address+method, body)
	if err != nil {
		f.t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/grpc")
	req.Header.Set("Authorization", "Bearer all")
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	res, err := gatetest.H2CClient(f.t).Do(req)
	if err != nil {
		f.t.Fatal(err)
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return res.Header.Get("Grpc-Status") + string(text)
}

// expectServers checks how many servers have got the requests since the last check.
func (f *fleet) expectServers(what string, want int) {
	f.t.Helper()
	seen := f.takeSeen()
	slices.Sort(seen)
	if len(slices.Compact(slices.Clone(seen))) != want {
		f.t.Errorf("%s went to %v, want %d servers", what, seen, want)
	}
}

func TestFleet_GRPCReachesModel(t *testing.T) {
	large := messageNaming("fraud", strings.Repeat("x", 100_000))
	var zipped bytes.Buffer
	writer := gzip.NewWriter(&zipped)
	_, _ = writer.Write(large)
	_ = writer.Close()
	const torchServe = "/org.pytorch.serve.grpc.inference.InferenceAPIsService/"
	const permissionDenied = "7"

	eachEntry(t, tellFirstMessage, func(f *fleet) {
		for _, c := range []struct {
			method  string
			message []byte
			stream  bool
			headers []string
			want    string
		}{
			{method: oipService + "ModelInfer", message: framed(0, large), want: "fraud 100011"},
			{method: oipService + "ModelStreamInfer", message: framed(0, large), stream: true, want: "fraud 100011"},
			{method: torchServe + "Predictions", message: framed(0, messageNaming("churn", "")), want: "churn 9"},
			{method: oipService + "ModelInfer", message: framed(0, messageNaming("other", "")), want: "chat 9"},
			{method: oipService + "ModelInfer", message: framed(0, []byte{0x0a, 0xff}), want: "chat 2"},
			{method: "/team.Churn/Score", message: framed(0, nil), want: "churn 0"},
			{
				method:  oipService + "ModelInfer",
				message: framed(1, zipped.Bytes()),
				headers: []string{"Grpc-Encoding", "gzip"},
				want:    fmt.Sprint("fraud ", zipped.Len()),
			},
			{
				method:  oipService + "ServerMetadata",
				message: framed(0, nil),
				headers: []string{protocol.HeaderModel, "fraud"},
				want:    "fraud 0",
			},
			{
				method:  oipService + "ModelInfer",
				message: framed(0, large),
				headers: []string{"Authorization", "Bearer chat"},
				want:    permissionDenied,
			},
		} {
			if got := f.call(c.method, c.message, c.stream, c.headers...); got != c.want {
				f.t.Errorf("%s %v: got %q, want %q", c.method, c.headers, got, c.want)
			}
		}
	})
}

func TestFleet_GRPCStreamsAreSpread(t *testing.T) {
	eachEntry(t, tellFirstMessage, func(f *fleet) {
		for _, c := range []struct {
			method, tensor string
			servers        int
		}{
			{method: oipService + "ModelStreamInfer", servers: 2},
			{method: oipService + "ModelStreamInfer", tensor: "sequence_id", servers: 1},
			{method: "/team.Churn/Watch", servers: 2},
			{method: "/team.Churn/Train", servers: 1},
		} {
			for range 4 {
				got := f.call(c.method, framed(0, messageNaming("churn", c.tensor)), true)
				if !strings.HasPrefix(got, "churn") {
					f.t.Errorf("%s: got %q", c.method, got)
				}
			}
			f.expectServers(c.method+" "+c.tensor, c.servers)
		}
	})
}

func TestGRPCStreams_AreSpreadWithoutAListOfGroups(t *testing.T) {
	withoutGroups := func(c *proxy.Config) { c.Groups = nil }
	eachEntry(t, tellFirstMessage, func(f *fleet) {
		for range 4 {
			f.call(oipService+"ModelStreamInfer", framed(0, messageNaming("churn", "")), true)
		}
		f.expectServers("the streams", 2)
	}, withoutGroups)
}

func TestFleet_OnlyUnaryGRPCRunsTwice(t *testing.T) {
	// Each call loses the first server that gets it.
	var ids sync.Map
	server := func(node, group string, w http.ResponseWriter, r *http.Request) {
		if _, again := ids.LoadOrStore(r.Header.Get(protocol.HeaderRequestID), true); !again {
			_, _ = r.Body.Read(make([]byte, 1))
			panic(http.ErrAbortHandler)
		}
		tellFirstMessage(node, group, w, r)
	}
	const unavailable = "14"
	eachEntry(t, server, func(f *fleet) {
		if got := f.call("/team.Churn/Score", framed(0, []byte("abc")), false); got != "churn 3" {
			f.t.Errorf("the unary call got %q", got)
		}
		f.expectServers("the unary call", 2)
		if got := f.call("/team.Churn/Watch", framed(0, []byte("abc")), true); got != unavailable {
			f.t.Errorf("the stream got %q", got)
		}
		if seen := f.takeSeen(); len(seen) != 1 {
			f.t.Errorf("the stream went to %v", seen)
		}
	})
}

func TestFleet_BrowserOpensRealtime(t *testing.T) {
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		if offered := r.Header.Get("Sec-Websocket-Protocol"); offered != "realtime, openai-beta.realtime-v1" {
			t.Errorf("the server was offered %q", offered)
		}
		gatetest.TakeOver(w, r)
	}
	eachEntry(t, server, func(f *fleet) {
		open := func(key string) *http.Response {
			visitor := gatetest.Visit(f.t, f.entry)
			visitor.Send("GET /v1/realtime?model=video HTTP/1.1\r\nHost: h\r\n" +
				"Connection: Upgrade\r\nUpgrade: websocket\r\n" +
				"Sec-WebSocket-Protocol: realtime, openai-insecure-api-key." + key + ", openai-beta.realtime-v1\r\n\r\n")
			res, err := http.ReadResponse(visitor.Reader, nil)
			if err != nil {
				f.t.Fatal(err)
			}
			return res
		}
		for key, want := range map[string]int{"wrong": http.StatusUnauthorized, "chat": http.StatusForbidden} {
			if res := open(key); res.StatusCode != want {
				f.t.Errorf("the key %q got %s", key, res.Status)
			}
		}
		for range 4 {
			res := open("all")
			selected := res.Header.Get("Sec-Websocket-Protocol")
			if res.StatusCode != http.StatusSwitchingProtocols || selected != "realtime" {
				f.t.Errorf("got %s with %v", res.Status, res.Header)
			}
		}
		f.expectServers("the sessions", 2)
	})
}
