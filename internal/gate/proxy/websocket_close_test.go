// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestKeys_RefusedSocketGetsACloseFrame(t *testing.T) {
	const reason = "a message names a model that the API key may not use"
	closing := string([]byte{0x88, byte(2 + len(reason)), 1008 >> 8, 1008 & 0xff}) + reason
	frame := "\x81\x7e\x01\x00" + strings.Repeat("x", 256)

	// The refusal comes within the header of the server's frame, within its payload, or after it.
	for _, sent := range []int{3, 100, len(frame)} {
		server := func(_, _ string, w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
			fmt.Fprint(conn, frame[:sent])
			wait.Elapse(time.Second)
			fmt.Fprint(conn, frame[sent:]+frame)
		}
		eachEntry(t, server, func(f *fleet) {
			client := gatetest.Visit(f.t, f.entry)
			client.Send("GET /m/chat/v1/realtime HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
				"X-Api-Key: chat\r\n\r\n")
			if res, err := http.ReadResponse(client.Reader, nil); err != nil {
				f.t.Fatal(res, err)
			}
			if _, err := client.Reader.Peek(sent); err != nil {
				f.t.Fatal(err)
			}
			client.Send(clientFrame(0x81, `{"model":"fraud"}`))
			if got, _ := io.ReadAll(client.Reader); string(got) != frame+closing {
				f.t.Errorf("after %d bytes: got %q", sent, got)
			}
		})
	}
}
