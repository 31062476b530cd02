// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

type tcpPeers struct {
	fakePeers
	credentials credentials.TransportCredentials
}

func (p tcpPeers) Dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(p.credentials))
}

func TestInspect_MemberWithOtherTLSSettingsIsRunning(t *testing.T) {
	secure, plain, proxy := httptest.NewTLSServer(nil), httptest.NewUnstartedServer(nil), httptest.NewUnstartedServer(
		nil,
	)
	plainServer := grpc.NewServer()
	defer plainServer.Stop()
	go func() { _ = plainServer.Serve(plain.Listener) }()
	proxy.Config.ConnState = func(c net.Conn, _ http.ConnState) { _ = c.Close() }
	proxy.Start()
	for name, tc := range map[string]struct {
		server  *httptest.Server
		own     credentials.TransportCredentials
		running bool
	}{
		"only the member has TLS":    {secure, insecure.NewCredentials(), true},
		"only the survivor has TLS":  {plain, credentials.NewTLS(nil), true},
		"a proxy before a dead host": {proxy, credentials.NewTLS(nil), false},
	} {
		n := &Node{Peers: tcpPeers{credentials: tc.own}}
		a := n.inspectAll(t.Context(), []string{tc.server.Listener.Addr().String()}, nil)[0]
		if a.running() != tc.running {
			t.Errorf("%s: running is %v after %v", name, a.running(), a.err)
		}
		tc.server.Close()
	}
}
