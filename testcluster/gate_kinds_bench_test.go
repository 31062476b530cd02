// SPDX-License-Identifier: Apache-2.0

//go:build unix

package testcluster

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/node"
)

// requestKind is one way to send some bytes to a model.
type requestKind struct {
	name        string
	path        string
	contentType string
	body        func(payload string) []byte
}

var requestKinds = []requestKind{
	{"json", "/v1/embeddings", "application/json", jsonInput},
	{"form", "/v1/audio/transcriptions", "multipart/form-data; boundary=b", func(payload string) []byte {
		const part = "--b\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n"
		return fmt.Appendf(nil, part+part+"--b--\r\n", "file", payload, "model", "m")
	}},
	{"grpc", "/inference.GRPCInferenceService/ModelInfer", "application/grpc", func(payload string) []byte {
		message := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), "m")
		message = protowire.AppendString(protowire.AppendTag(message, 7, protowire.BytesType), payload)
		return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	}},
	{"websocket", "/v1/realtime", "", func(payload string) []byte {
		message := jsonInput(payload)
		header := binary.BigEndian.AppendUint64([]byte{0x81, 0xff}, uint64(len(message)))
		return append(append(header, 0, 0, 0, 0), message...) // the mask changes nothing
	}},
	{"stored", "/v1/responses", "application/json", jsonInput},
}

func jsonInput(payload string) []byte { return fmt.Appendf(nil, `{"model":"m","input":%q}`, payload) }

// BenchmarkGateKinds reports the CPU time of the whole process for each kind of request: directly, and
// through two gates with a key for all models and with a limited one.
func BenchmarkGateKinds(b *testing.B) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(acknowledge))
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	b.Cleanup(server.Close)
	direct := server.Listener.Addr().String()

	keys := filepath.Join(b.TempDir(), "keys")
	if err := os.WriteFile(keys, []byte("a: all\nb: limited groups="+hastate.DefaultGroup+"\n"), 0o600); err != nil {
		b.Fatal(err)
	}
	cluster := New(b, Options{Configure: func(c *node.Config) {
		c.LogStore = node.DefaultLogStore // a test cluster would mix all kinds
		c.Gate.Listen = "127.0.0.1:0"
		c.Instances[0].Address = direct
		c.Gate.Resume = resume.Always
		c.Gate.Routes = []proxy.Route{{Model: "m", StoreResponses: true}, {Model: "other", Group: "other"}}
		var err error
		if c.Gate.APIKeys, err = proxy.OpenAPIKeys(keys); err != nil {
			b.Fatal(err)
		}
	}})
	defer func() {
		// The final comparison of states would never catch up with the lease renewals on so much data.
		for _, member := range cluster.Running() {
			member.Crash()
		}
	}()
	cluster.WaitReady()
	primary, _ := cluster.WaitPrimary(0)
	var gate string
	for _, member := range cluster.Running() {
		if member != primary {
			gate = member.Node().GateAddress()
		}
	}

	for _, kind := range requestKinds {
		for _, size := range []int{200, 1 << 20} {
			for _, way := range [][2]string{{"direct", direct}, {"all", gate}, {"limited", gate}} {
				b.Run(fmt.Sprint(kind.name, "/", size, "/", way[0]), func(b *testing.B) {
					send := kind.sender(b, way[1], way[0], kind.body(strings.Repeat("x", size)))
					send()
					before := processTime(b)
					for b.Loop() {
						send()
					}
					b.ReportMetric(float64((processTime(b)-before).Microseconds())/float64(b.N), "cpu-us/op")
				})
			}
		}
	}
}

// sender returns a function that sends a body, and waits for the response.
func (k requestKind) sender(b *testing.B, address, key string, body []byte) func() {
	b.Helper()
	if k.contentType == "" {
		return socketSender(b, address, k.path, key, body)
	}

	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(k.name == "grpc")
	transport.Protocols.SetHTTP1(k.name != "grpc")
	b.Cleanup(transport.CloseIdleConnections)
	return func() {
		req, _ := http.NewRequestWithContext(b.Context(), "POST", "http://"+address+k.path, bytes.NewReader(body))
		req.Header = http.Header{"Content-Type": {k.contentType}, "X-Api-Key": {key}}
		res, err := transport.RoundTrip(req)
		if err != nil {
			b.Fatal(err)
		}
		defer res.Body.Close()
		if text, _ := io.ReadAll(res.Body); !bytes.Contains(text, []byte("output")) {
			b.Fatalf("%s: %s %v", res.Status, text, res.Header)
		}
	}
}

func socketSender(b *testing.B, address, path, key string, frame []byte) func() {
	b.Helper()
	conn, err := new(net.Dialer).DialContext(b.Context(), "tcp", address)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = conn.Close() })
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"X-Api-Key: %s\r\nX-Frame-Bytes: %d\r\n\r\n", path, key, len(frame))
	reader := bufio.NewReader(conn)
	if res, err := http.ReadResponse(reader, nil); err != nil || res.StatusCode != http.StatusSwitchingProtocols {
		b.Fatal(res, err)
	}
	return func() {
		_, _ = conn.Write(frame)
		if _, err := reader.ReadByte(); err != nil {
			b.Fatal(err)
		}
	}
}

// acknowledge reads a request or each frame of a WebSocket, and responds briefly.
func acknowledge(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") == "" {
		_, _ = io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, `{"output":[]}`)
		return
	}

	var size int64
	_, _ = fmt.Sscan(r.Header.Get("X-Frame-Bytes"), &size)
	conn, _, _ := http.NewResponseController(w).Hijack()
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	for {
		if _, err := io.CopyN(io.Discard, conn, size); err != nil {
			return
		}
		fmt.Fprint(conn, ".")
	}
}

func processTime(b *testing.B) time.Duration {
	b.Helper()
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
