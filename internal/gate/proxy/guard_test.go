// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestKeys_AdapterFields(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			fmt.Fprint(w, group)
		}
	}
	large := `"x":"` + strings.Repeat("x", 2*int(fleetSettings().Limits.KeptBody)) + `",`
	eachEntry(t, server, func(f *fleet) {
		for _, before := range []string{"", large} {
			for field, want := range map[string]string{
				`"lora_path":"fraud"`:                 "403",
				`"lora_path":["sql",null,"fraud"]`:    "403",
				`"parameters":{"adapter_id":"FRAUD"}`: "403",
				`"lora_path":"sql","stop":["fraud"]`:  "200 chat",
			} {
				f.expect("POST /generate", `{"model":"chat",`+before+field+`}`, want, "Authorization", "Bearer chat")
			}
		}
		f.expect("POST /generate", `{"model":"chat","lora_path":"fraud"}`, "200 chat")
	})
}

// clientFrame returns a masked WebSocket frame. first is its first byte.
func clientFrame(first byte, payload string) string {
	frame := []byte{first, 0x80 | 127}
	frame = binary.BigEndian.AppendUint64(frame, uint64(len(payload)))
	if len(payload) < 126 {
		frame = []byte{first, 0x80 | byte(len(payload))}
	} else if len(payload) < 1<<16 {
		frame = binary.BigEndian.AppendUint16([]byte{first, 0x80 | 126}, uint16(len(payload)))
	}
	mask := []byte{1, 2, 3, 4}
	frame = append(frame, mask...)
	for i, b := range []byte(payload) {
		frame = append(frame, b^mask[i%4])
	}
	return string(frame)
}

func TestKeys_RealtimeMessages(t *testing.T) {
	const text, start, rest, ping, compressed = 0x81, 0x01, 0x80, 0x89, 0xc1
	var received chan string
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
			"X-Offered: %s\r\n\r\n", r.Header.Get("Sec-Websocket-Extensions"))
		_ = conn.SetDeadline(time.Now().Add(time.Second))
		frames, _ := io.ReadAll(conn)
		received <- string(frames)
	}
	audio := clientFrame(
		text,
		`{"audio":"`+strings.Repeat("x", 70_000)+`"}`,
	) + clientFrame(
		text,
		strings.Repeat(" ", 200),
	)
	other := clientFrame(text, `{"type":"session.update","session":{"model":"fraud"}}`)

	eachEntry(t, server, func(f *fleet) {
		received = make(chan string, 1) // in the bubble, so that time passes while it is empty
		for i, c := range []struct {
			key, frames string
			passes      bool
		}{
			{"chat", audio + clientFrame(text, `{"model":"chat","text":"fraud","tools":[{"model":{"a":"fraud"}}]}`), true},
			{"all", other, true},
			{"chat", audio + other, false},
			{"chat", clientFrame(start, `{"mo`) + clientFrame(ping, `"`) + clientFrame(rest, `del":"fr\u0061ud"}`), false},
			{"chat", clientFrame(text, `"`) + other, false},
			{"chat", clientFrame(compressed, "x"), false},
		} {
			client := gatetest.Visit(f.t, f.entry)
			client.Send("GET /m/chat/v1/realtime HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
				"Sec-WebSocket-Extensions: permessage-deflate\r\nX-Api-Key: " + c.key + "\r\n\r\n")
			res, err := http.ReadResponse(client.Reader, nil)
			if err != nil || res.StatusCode != http.StatusSwitchingProtocols {
				f.t.Fatal(res, err)
			}
			if mayCompress := res.Header.Get("X-Offered") != ""; mayCompress != (c.key == "all") {
				f.t.Errorf("case %d: the server may compress: %v", i, mayCompress)
			}
			client.Send(c.frames)
			if whole := <-received == c.frames; whole != c.passes {
				f.t.Errorf("case %d: the server got all frames: %v", i, whole)
			}
		}
	})
}

func TestKeys_RepositoryIndexInGRPC(t *testing.T) {
	index := func(names ...string) (message []byte) {
		for _, name := range names {
			message = append(protowire.AppendTag(message, 1, protowire.BytesType),
				protowire.AppendBytes(nil, messageNaming(name, "READY"))...)
		}
		return message
	}
	server := func(_, _ string, w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Encoding", "gzip")
		_, _ = w.Write(framed(1, []byte(gzipText(string(index("fraud", "chat", "resnet"))))))
	}
	eachEntry(t, server, func(f *fleet) {
		got := f.call(oipService+"RepositoryIndex", framed(0, nil), false, "Authorization", "Bearer chat")
		if want := string(framed(0, index("chat", "resnet"))); got != want {
			f.t.Errorf("got %q, want %q", got, want)
		}
	})
}
