// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// watchedPool is a balanced cluster of vLLM imitations, each behind a proxy that counts its requests.
type watchedPool struct {
	*Cluster
	engines  *engines
	requests map[string]*atomic.Int64
	// imageTime is how long a request for an image blocks the whole server.
	imageTime time.Duration
}

func newWatchedPool(t *testing.T) *watchedPool {
	t.Helper()
	p := &watchedPool{
		engines:   &engines{tb: t, mode: resume.Always, all: map[string]*fake.Engine{}},
		requests:  map[string]*atomic.Int64{},
		imageTime: 40 * time.Second,
	}
	p.Cluster = New(t, Options{Configure: func(c *node.Config) {
		p.engines.configure(c)
		c.Gate.Routes[0].Balance = proxy.BalanceSpread
		leased := proxy.Route{Path: "/leased", StripPath: true, Resume: resume.Always}
		c.Gate.Routes = []proxy.Route{leased, c.Gate.Routes[0]}
		address := p.startProxy(t, c.NodeID)
		c.Instances[0] = node.InstanceConfig{
			Address: address,
			Attach:  adapter.Config{Kind: "vllm", Target: "http://" + address},
		}
	}})
	p.WaitReady()
	wait.Elapse(30 * time.Second)
	return p
}

func (p *watchedPool) startProxy(t *testing.T, id string) (address string) {
	t.Helper()
	target, _ := url.Parse(p.engines.all[id].URL())
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = httpClient(t).Transport
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }

	requests := new(atomic.Int64)
	p.requests[id] = requests
	eventLoop := make(chan struct{}, 1)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		eventLoop <- struct{}{}
		if r.URL.Path == "/v1/images/generations" {
			wait.Elapse(p.imageTime)
			<-eventLoop
			_, _ = io.WriteString(w, "an image")
			return
		}
		<-eventLoop
		proxy.ServeHTTP(w, r)
	})}

	listener, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return listener.Addr().String()
}

func (p *watchedPool) primary(t *testing.T) *Member {
	t.Helper()
	primary, err := p.Client().Primary(within(t), "")
	if err != nil || !primary.Serving() {
		t.Fatal(primary, err)
	}
	return p.Member(primary.NodeID)
}

// post sends a request through the gate of a standby.
func (p *watchedPool) post(t *testing.T, path, body string) (status int, text string) {
	t.Helper()
	entry := gatesOf(p.Others(p.primary(t)))[0]
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+entry+path, strings.NewReader(body))
	res, err := httpClient(t).Transport.RoundTrip(req)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	defer res.Body.Close()
	all, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(all)
}

func TestHealth_IdleServerGetsFewProbes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newWatchedPool(t)
		before := p.requests["n1"].Load()
		wait.Elapse(2 * time.Minute)
		if perHour := 30 * (p.requests["n1"].Load() - before); perHour > 7200 {
			t.Errorf("%d requests an hour", perHour)
		}
	})
}

// The request runs under the lease and cannot be repeated, so a failover would lose it.
func TestHealth_BlockedPrimaryKeepsItsRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newWatchedPool(t)
		primary := p.primary(t)
		status, text := p.post(t, "/v1/images/generations", "{}")
		if status != http.StatusOK || text != "an image" || p.primary(t) != primary {
			t.Errorf("status %d: %s; the primary is %s", status, text, p.primary(t).ID)
		}
	})
}

func TestHealth_StalledPrimaryYieldsItsRole(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newWatchedPool(t)
		primary := p.primary(t)
		wait.Elapse(time.Second)
		if err := p.engines.all[primary.ID].SetFault(fake.Fault{Hang: fake.HangEngine}); err != nil {
			t.Fatal(err)
		}

		const request = `{"prompt":"hello","stream":true,"max_tokens":5}`
		began := time.Now()
		if status, text := p.post(t, "/leased/v1/completions", request); !strings.Contains(text, "[DONE]") {
			t.Errorf("status %d: %s", status, text)
		}
		if took := time.Since(began); took > 15*time.Second || p.primary(t) == primary {
			t.Errorf("the request took %v, and %s is the primary", took, p.primary(t).ID)
		}

		cluster := pb.NewClusterServiceClient(dial(t, primary))
		status, err := cluster.Status(within(t), &pb.StatusRequest{AskOthers: true})
		if err != nil {
			t.Fatal(err)
		}
		pool := describe.NewPool(status.GetGroups()[0], status)
		for _, server := range pool.Servers {
			stalled := server.Status == "ejected"
			if stalled != (server.GetNodeId() == primary.ID) || pool.Serving != 2 {
				t.Errorf("%s is %s, and %d serve", server.GetNodeId(), server.Status, pool.Serving)
			}
		}
	})
}
