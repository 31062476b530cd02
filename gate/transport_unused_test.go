// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// A dial that outlasts its request leaves a connection that has had no request. Another gate closes such a
// connection after its header timeout, and a request that is in transit then would be lost.
func TestTransport_DropsAConnectionThatWasNeverUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var servers sync.WaitGroup
		defer servers.Wait()
		through := settled{newTransport(nil, peerIdle, func(context.Context, string, string) (net.Conn, error) {
			wait.Elapse(time.Second)
			client, server := net.Pipe()
			opened := time.Now()
			servers.Go(func() {
				defer server.Close()
				if _, err := http.ReadRequest(bufio.NewReader(server)); err == nil && time.Since(opened) < DefaultLimits.HeaderTime {
					_, _ = io.WriteString(server, "HTTP/1.1 204 No Content\r\n\r\n")
				}
			})
			return client, nil
		})}
		defer through.CloseIdleConnections()
		post := func(timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://n2/", strings.NewReader("{}"))
			res, err := through.RoundTrip(req)
			if err == nil {
				res.Body.Close()
			}
			return err
		}
		if post(time.Millisecond) == nil {
			t.Fatal("the first request has used its connection")
		}
		wait.Elapse(time.Second + DefaultLimits.HeaderTime)
		if err := post(time.Minute); err != nil {
			t.Error(err)
		}
	})
}

func TestPoolName_ChangesWithThePassAndWithTLS(t *testing.T) {
	names := map[string]bool{}
	for _, p := range []Peer{{Pass: "old"}, {Pass: "new"}, {Pass: "new", Certificate: "c"}} {
		names[p.poolName("n1")] = true
	}
	if len(names) != 3 {
		t.Errorf("the pools are %v", names)
	}
}
