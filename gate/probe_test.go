// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
)

// A gate of which its node hears nothing for a while, but that answers, gets the requests.
func TestSilentHost_Answers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		primary, entry := w.add("n1", tell("n1", nil)), w.add("n2", nil)
		w.serve(primary, 7)
		w.see("n2", Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
		for range 2 {
			if _, text := ask(t, entry, "POST", "/", "x"); text != "n1 epoch=7 group=default x" || entry.gate.client.Held() > 0 {
				t.Error(text)
			}
		}
	})
}

// A request is not lost with a host of which nothing is heard: a connection from better days would take it, and never answer.
func TestSilentHost_GetsNothing(t *testing.T) {
	for _, c := range []struct {
		name, path string
		// hangs: new connections are taken, too.
		hangs bool
	}{{"lost", "/", false}, {"lost, by way of net/http", "/%20", false}, {"hangs", "/", true}} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := listen(t)
				w := newWorld(t)
				w.peers = map[string]Peer{"n1": {Address: l.Addr().String()}}
				next, entry := w.add("n2", tell("n2", nil)), w.add("n3", nil)
				accepted := make(chan net.Conn, 1)
				go func() {
					if conn, err := l.Accept(); err == nil {
						_, _ = http.ReadRequest(bufio.NewReader(conn))
						_, _ = io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
						accepted <- conn
					}
				}()
				connect(t, entry.gate.shared.Peers.Transports, "n1")
				old := <-accepted
				defer old.Close()
				if c.hangs {
					defer l.Close()
				} else {
					l.Close()
				}
				w.see("n3", Primary{Node: "n1", Epoch: 7, Exists: true, Silent: true})
				v := visit(t, entry)
				v.send(rawRequest("POST", c.path, "x"))
				until(t, func() error {
					if entry.gate.client.Held() == 0 {
						return fmt.Errorf("it does not wait for another primary")
					}
					return nil
				})
				next.hold(8, false)
				w.see("n3", Primary{Node: "n2", Epoch: 8, Exists: true})
				v.receives("POST", "n2 epoch=8 group=default x")
			})
		})
	}
}
