// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/headline"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type fakeNode struct {
	pb.UnimplementedClusterServiceServer
	pb.UnimplementedGroupServiceServer
	address string
	server  *grpc.Server
	status  atomic.Pointer[pb.StatusResponse]
	pauses  atomic.Int32
}

func (n *fakeNode) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return n.status.Load(), nil
}

func (n *fakeNode) Pause(context.Context, *pb.PauseRequest) (*pb.PauseResponse, error) {
	n.pauses.Add(1)
	return &pb.PauseResponse{}, nil
}

func (*fakeNode) GetPrimary(context.Context, *pb.GetPrimaryRequest) (*pb.GetPrimaryResponse, error) {
	return &pb.GetPrimaryResponse{}, nil
}

func (*fakeNode) Switchover(_ context.Context, req *pb.SwitchoverRequest) (*pb.SwitchoverResponse, error) {
	return &pb.SwitchoverResponse{
		Transition: &pb.Transition{
			To:      req.GetTo(),
			Outcome: pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED,
			Detail:  "out of memory",
		},
	}, nil
}

func (n *fakeNode) report(id, cluster, leader string, members ...*fakeNode) {
	st := &pb.StatusResponse{
		Header:   &pb.ReplyHeader{NodeId: id, ClusterId: cluster},
		LeaderId: leader,
		Groups:   []*pb.Group{{Name: "<i>chat\u202e"}},
	}
	for i, m := range members {
		st.Members = append(st.Members, &pb.Member{NodeId: fmt.Sprint("n", i+1), Address: m.address})
	}
	st.Headline = headline.Of(st)
	n.status.Store(st)
}

func startNode(t *testing.T) *fakeNode {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := &fakeNode{address: l.Addr().String(), server: grpc.NewServer()}
	n.report("n1", "c", "n1")
	pb.RegisterClusterServiceServer(n.server, n)
	pb.RegisterGroupServiceServer(n.server, n)
	var serving sync.WaitGroup
	serving.Go(func() { _ = n.server.Serve(l) })
	t.Cleanup(func() {
		n.server.Stop()
		serving.Wait()
	})
	return n
}

func serve(t *testing.T, n *fakeNode, role auth.Role) *Server {
	t.Helper()
	s, err := Listen("localhost:0", client.Options{Endpoints: []string{n.address}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	s.caller.Role = role
	done := make(chan error, 1)
	go func() { done <- s.Serve(t.Context()) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s
}

// send makes a request with the token. headers are pairs of a name and a value.
func send(t *testing.T, s *Server, method, path, body string, headers ...string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(
		t.Context(),
		method,
		"http://"+s.listener.Addr().String()+path,
		strings.NewReader(body),
	)
	if err != nil {
		t.Fatal(err)
	}
	_, token, _ := strings.Cut(s.URL(), "#")
	req.Header.Set("Authorization", "Bearer "+token)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = req.Header.Get("Host")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	policy := resp.Header.Get("Content-Security-Policy")
	if !strings.Contains(policy, "frame-ancestors 'none'") || strings.Contains(string(text), token) {
		t.Errorf("%s has the policy %q, or reveals the token", path, policy)
	}
	return resp.StatusCode, string(text)
}

func TestGuards(t *testing.T) {
	n := startNode(t)
	s := serve(t, n, auth.NoRole)
	for name, c := range map[string]struct {
		headers []string
		want    int
	}{
		"own origin": {[]string{"Origin", "http://" + s.listener.Addr().String()}, http.StatusOK},
		"SSH tunnel": {[]string{"Host", "localhost:9", "Origin", "http://localhost:9"}, http.StatusOK},
		"IPv6":       {[]string{"Host", "[::1]:9"}, http.StatusOK},
		"no token":   {[]string{"Authorization", ""}, http.StatusUnauthorized},
		"another token": {
			[]string{"Authorization", "Bearer " + serve(t, n, auth.NoRole).token},
			http.StatusUnauthorized,
		},
		"another origin": {[]string{"Origin", "http://example.test"}, http.StatusForbidden},
		"another port":   {[]string{"Origin", "http://127.0.0.1:9"}, http.StatusForbidden},
		"opaque origin":  {[]string{"Origin", "null"}, http.StatusForbidden},
		"another host": {
			[]string{"Host", "localhost.example.test", "Origin", "http://localhost.example.test"},
			http.StatusForbidden,
		},
	} {
		before := n.pauses.Load()
		read, _ := send(t, s, http.MethodGet, "/panels/certificates", "", c.headers...)
		write, _ := send(t, s, http.MethodPost, "/actions/pause?group=chat", "", c.headers...)
		paused := n.pauses.Load() > before
		if read != c.want || write != c.want || paused != (c.want == http.StatusOK) {
			t.Errorf("%s: read %d, write %d, paused %v; want %d", name, read, write, paused, c.want)
		}
	}
}

func TestRoutes(t *testing.T) {
	n := startNode(t)
	s := serve(t, n, auth.NoRole)
	for _, c := range []struct {
		method, path, body string
		code               int
		text               string
	}{
		{http.MethodGet, "/", "", http.StatusOK, "<title>hastate"},
		{http.MethodGet, "/panels.html", "", http.StatusNotFound, ""},
		{http.MethodGet, "/panels/other", "", http.StatusNotFound, ""},
		{http.MethodGet, "/panels/timeline", "", http.StatusOK, "no group yet"},
		{http.MethodGet, "/actions/pause?group=chat", "", http.StatusNotFound, ""},
		{http.MethodPost, "/actions/delete?group=chat", "", http.StatusNotFound, ""},
		{http.MethodPost, "/actions/pause", "", http.StatusBadRequest, "names no group"},
		{
			http.MethodPost,
			"/actions/pause?group=chat",
			"reason=" + strings.Repeat("x", maxRequestBytes),
			http.StatusBadRequest,
			"too large",
		},
		{
			http.MethodPost, "/actions/switchover?group=chat&to=n2", "", http.StatusBadGateway,
			"n2 did not take over: out of memory",
		},
	} {
		if code, text := send(t, s, c.method, c.path, c.body); code != c.code || !strings.Contains(text, c.text) {
			t.Errorf("%s %s: %d %s", c.method, c.path, code, text)
		}
	}
	if n.pauses.Load() > 0 {
		t.Error("a refused request paused the group")
	}
}

func TestCheckAddress(t *testing.T) {
	for address, ok := range map[string]bool{
		"127.0.0.1:0":     true,
		"localhost:80":    true,
		"[::1]:80":        true,
		":80":             false,
		"0.0.0.0:80":      false,
		"[::]:80":         false,
		"192.0.2.1:80":    false,
		"example.test:80": false,
		"127.0.0.1":       false,
	} {
		if err := CheckAddress(address); (err == nil) != ok {
			t.Errorf("%s: %v", address, err)
		}
	}
}

// awaitPanel polls as the page does, until the panel has all texts.
func awaitPanel(t *testing.T, s *Server, name string, texts ...string) {
	t.Helper()
	wait.Until(t, time.Minute, func() error {
		_, html := send(t, s, http.MethodGet, "/panels/"+name, "")
		for _, text := range texts {
			if !strings.Contains(html, text) {
				return fmt.Errorf("%q is not in %s", text, html)
			}
		}
		return nil
	})
}

func TestStatus_LeavesIsolatedNode(t *testing.T) {
	t.Parallel()
	n1, n2 := startNode(t), startNode(t)
	n1.report("n1", "c", "n1", n1, n2)
	s := serve(t, n1, auth.NoRole)
	awaitPanel(t, s, "status", "Reported by n1", `Group &lt;i&gt;chat\u202e`)
	n1.report("n1", "c", "", n1, n2)
	n2.report("n2", "c", "n2", n1, n2)
	awaitPanel(t, s, "status", "Reported by n2")
}

func TestStatus_IgnoresOtherCluster(t *testing.T) {
	t.Parallel()
	n1, n2 := startNode(t), startNode(t)
	n1.report("n1", "c", "", n1, n2)
	n2.report("n2", "other", "n2", n2)
	s := serve(t, n1, auth.NoRole)
	for range 2 { // the first poll learns n2
		awaitPanel(t, s, "status", "only the view of n1")
	}
}

func TestReaderCannotAct(t *testing.T) {
	s := serve(t, startNode(t), auth.Reader)
	awaitPanel(t, s, "status", "disabled>Pause failover")
	awaitPanel(t, s, "status", "The buttons need the operator role.")
	awaitPanel(t, s, "backups", "needs the operator role")
}

func TestFail_NoLeader(t *testing.T) {
	w := httptest.NewRecorder()
	fail(w, fmt.Errorf("%w (gave up)", &hastate.NotLeaderError{}))
	if w.Body.String() != "the cluster has no leader\n" {
		t.Error(w.Body)
	}
}
