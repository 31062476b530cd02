// SPDX-License-Identifier: Apache-2.0

//go:build linux || darwin

package proxy_test

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const (
	transcriptions = "/v1/audio/transcriptions"
	uploadType     = "multipart/form-data; boundary=B"
	// The limits of an uploadRig, and sizes on both sides of the spool's.
	keptBody  = 32 << 10
	spoolBody = 1 << 20
	spooled   = 300 << 10
	oversized = 2 << 20
)

// uploadForm returns a form with a file of that size. fields are "file" or the name of a model.
func uploadForm(size int, fields ...string) string {
	var form strings.Builder
	for _, field := range fields {
		name, value := "model", field
		if field == "file" {
			name, value = "file", strings.Repeat("0123456\n", size/8)
		}
		fmt.Fprintf(&form, "--B\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n", name, value)
	}
	return form.String() + "--B--\r\n"
}

func digestOf(body string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(body))) }

// uploadRig is an application gate and a pool of three servers for the model whisper, which has the
// alias whisper-1. The model plain is not balanced. A server responds with the digest of the body.
type uploadRig struct {
	t       *testing.T
	nodes   []*gatetest.Node
	app     *proxy.AppGate
	address string
	// free is the free space of the application gate's disk.
	free atomic.Int64
	// losses is how many more servers fail after they have read a request.
	losses atomic.Int64
	// complete counts the requests that a server has read to their end.
	complete atomic.Int64
	// leased counts those of them that ran under the primary's lease.
	leased atomic.Int64
	// memberFiles counts how often a member's gate has used its disk.
	memberFiles atomic.Int64
	// work runs while a server has a whole request.
	work func(server string)
}

func newUploadRig(t *testing.T) *uploadRig {
	t.Helper()
	rig := &uploadRig{t: t, work: func(string) {}}
	rig.free.Store(1 << 40)
	settings := func(c *proxy.Config) {
		c.Balance = ""
		// Only a server that has worked before can count as stalled.
		c.Instances[0].Status = func() serverside.InstanceStatus { return serverside.InstanceStatus{Steps: 7} }
		c.Limits = proxy.Limits{KeptBody: keptBody, SpoolBody: spoolBody}
		c.Routes = []proxy.Route{
			{Model: "chat", Group: "chat"},
			{Model: "whisper*", Group: "default", ServedModel: "whisper", Balance: proxy.BalanceSpread},
			{Model: "plain", Group: "default"},
			{Group: "default", Balance: proxy.BalanceSpread},
		}
	}
	rig.nodes = gatetest.NewPool(t, proxy.BalanceSpread, rig.serve, settings)

	peers := map[string]routing.Peer{}
	for _, n := range rig.nodes {
		peers[n.ID] = routing.Peer{Address: n.Address, Pass: n.Gate.Pass()}
		n.Gate.SetFreeDisk(func() int64 {
			rig.memberFiles.Add(1)
			return 1 << 40
		})
	}
	table := rig.nodes[0].Gate.AppTable([]string{"default"}, peers)
	rig.app, rig.address = runAppGate(t)
	if err := rig.app.Follow(table.WithPasses("laptop", time.Now().Add(time.Hour))); err != nil {
		t.Fatal(err)
	}
	rig.app.Current().SetFreeDisk(rig.free.Load)
	rig.app.Current().RememberAlias("default", "whisper-1")
	t.Cleanup(func() {
		synctest.Wait()
		if left := gauge(t, rig.app.Current(), "spool_bytes") + gauge(t, rig.app.Current(), "kept_bytes"); left != 0 {
			t.Errorf("the application gate still keeps %d bytes", left)
		}
	})
	return rig
}

func (rig *uploadRig) serve(server string, w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil || r.Method != http.MethodPost {
		return
	}
	rig.complete.Add(1)
	if r.Header.Get("X-HA-Epoch") != "" {
		rig.leased.Add(1)
	}
	rig.work(server)
	if rig.losses.Add(-1) >= 0 {
		panic(http.ErrAbortHandler)
	}
	fmt.Fprint(w, digestOf(string(body)))
}

// framing is how a client sends its body.
type framing struct{ chunked, expect bool }

var framings = []framing{{}, {chunked: true}, {expect: true}, {chunked: true, expect: true}}

// post returns the status and the text of the response.
func (rig *uploadRig) post(path, contentType, body string, how framing) (status int, text string) {
	source := struct{ io.Reader }{strings.NewReader(body)} // hides the length
	req, _ := http.NewRequestWithContext(rig.t.Context(), http.MethodPost, "http://"+rig.address+path, source)
	req.Header.Set("Content-Type", contentType)
	if !how.chunked {
		req.ContentLength = int64(len(body))
	}
	if how.expect {
		req.Header.Set("Expect", "100-continue")
	}
	browser := gatetest.Browser(rig.t)
	browser.Transport.(*http.Transport).ExpectContinueTimeout = time.Hour
	res, err := browser.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer res.Body.Close()
	content, _ := io.ReadAll(res.Body)
	return res.StatusCode, string(content)
}

// expect fails the test unless a server gets want for a body.
func (rig *uploadRig) expect(path, contentType, body, want string, how framing) {
	rig.t.Helper()
	if status, text := rig.post(path, contentType, body, how); status != http.StatusOK || text != digestOf(want) {
		rig.t.Errorf("%+v: got %d %s, want 200 %s", how, status, text, digestOf(want))
	}
}

func TestUpload_IsBalancedAndSurvives(t *testing.T) {
	modelFirst := uploadForm(spooled, "whisper", "file")
	raw := "RIFF" + strings.Repeat("\x00sequence_id", spooled/12)
	input := `"input":"` + strings.Repeat("x", spooled) + `"`
	for name, c := range map[string]struct {
		path, contentType, body, want string
		// memberSpools is set if the member cannot find the model in memory.
		memberSpools bool
	}{
		"model first": {transcriptions, uploadType, modelFirst, modelFirst, false},
		"model last":  {transcriptions, uploadType, uploadForm(spooled, "file", "whisper"), modelFirst, false},
		"alias first": {transcriptions, uploadType, uploadForm(spooled, "whisper-1", "file"), modelFirst, false},
		"alias last":  {transcriptions, uploadType, uploadForm(spooled, "file", "whisper-1"), modelFirst, false},
		"raw":         {transcriptions, "audio/wav", raw, raw, false},
		"JSON": {
			"/v1/embeddings", "application/json",
			`{"model":"whisper-1",` + input + `}`, `{"model":"whisper",` + input + `}`, false,
		},
		"JSON, alias last": {
			"/v1/embeddings", "application/json",
			`{` + input + `,"model":"whisper-1"}`, `{` + input + `,"model":"whisper"}`, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, how := range framings {
				synctest.Test(t, func(t *testing.T) {
					rig := newUploadRig(t)
					rig.losses.Store(1)
					rig.expect(c.path, c.contentType, c.body, c.want, how)
					if complete, leased := rig.complete.Load(), rig.leased.Load(); complete != 2 || leased != 0 {
						t.Errorf("%+v: %d attempts, %d of them at the primary; want 2 balanced ones",
							how, complete, leased)
					}
					if used := rig.memberFiles.Load() > 0; used != c.memberSpools {
						t.Errorf("%+v: a member has spooled the body: %t", how, used)
					}
				})
			}
		})
	}
}

func TestUpload_SurvivesAtAMembersGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rig := newUploadRig(t)
		rig.address = rig.nodes[1].Address
		rig.nodes[1].Gate.RememberAlias("default", "whisper-1")
		for _, how := range framings {
			rig.losses.Store(1)
			sent, want := uploadForm(spooled, "file", "whisper-1"), uploadForm(spooled, "file", "whisper")
			rig.expect(transcriptions, uploadType, sent, want, how)
			wait.Elapse(time.Minute) // the failed server returns to the pool
		}
	})
}

func TestUpload_ReachesTheServerWhileItArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rig := newUploadRig(t)
		form := uploadForm(spooled, "whisper-1", "file")
		source, client := io.Pipe()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+rig.address+transcriptions, source)
		req.Header.Set("Content-Type", uploadType)
		req.ContentLength = int64(len(form))
		go func() {
			_, _ = io.WriteString(client, form[:spooled/2])
			for range 50 {
				wait.Elapse(time.Second)
				servers := slices.Concat(rig.nodes[0].Pool(), rig.nodes[1].Pool(), rig.nodes[2].Pool())
				if slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Stalled }) {
					t.Error("a slow client makes a server count as stalled")
					break
				}
			}
			if attempts := rig.nodes[0].Requests() + rig.nodes[1].Requests() + rig.nodes[2].Requests(); attempts != 1 {
				t.Errorf("halfway through the upload, the members have %d requests", attempts)
			}
			_, _ = io.WriteString(client, form[spooled/2:])
			_ = client.Close()
		}()
		browser := gatetest.Browser(t)
		browser.Timeout = 0
		res, err := browser.Do(req)
		if err != nil || res.StatusCode != http.StatusOK {
			t.Fatal(res, err)
		}
		_ = res.Body.Close()
	})
}

func TestUpload_ManyWaitForThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rig := newUploadRig(t)
		var servers sync.Map
		rig.work = func(server string) {
			servers.Store(server, true)
			wait.Elapse(time.Second)
		}

		// Two gates compete for six slots, so that servers refuse uploads as full.
		member := &uploadRig{t: t, address: rig.nodes[0].Address}
		form := uploadForm(spooled, "whisper", "file")
		var clients sync.WaitGroup
		for i := range 12 {
			clients.Go(func() { rig.expect(transcriptions, uploadType, form, form, framings[i%4]) })
			clients.Go(func() { member.expect(transcriptions, uploadType, form, form, framings[i%4]) })
		}
		clients.Wait()
		for _, n := range rig.nodes {
			if _, used := servers.Load(n.ID); !used {
				t.Errorf("%s got no upload", n.ID)
			}
		}
		if complete := rig.complete.Load(); complete != 24 {
			t.Errorf("the servers got %d uploads, want 24", complete)
		}
	})
}

func TestUpload_WithoutTheSpool(t *testing.T) {
	for name, c := range map[string]struct {
		size   int
		free   int64
		status int
		reason string
	}{
		"too large": {oversized, 1 << 40, http.StatusRequestEntityTooLarge, "exceeds 1048576 bytes"},
		"full disk": {spoolBody, 1 << 30, http.StatusServiceUnavailable, "the disk has too little free space"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rig := newUploadRig(t)
				rig.free.Store(c.free)
				for _, how := range framings {
					// What needs no spool passes, also under an alias.
					want := uploadForm(c.size, "whisper", "file")
					rig.expect(transcriptions, uploadType, want, want, how)
					rig.expect(transcriptions, uploadType, uploadForm(c.size, "whisper-1", "file"), want, how)

					// The refusal cannot know the group, and names none.
					status, text := rig.post(transcriptions, uploadType, uploadForm(c.size, "file", "whisper"), how)
					if status != c.status || !strings.Contains(text, c.reason) || strings.Contains(text, "group") {
						t.Errorf("%+v: got %d %s, want %d %s", how, status, text, c.status, c.reason)
					}
				}
			})
		})
	}
}

func TestUpload_IsRefusedBeforeItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rig := newUploadRig(t)
		source, client := io.Pipe()
		defer client.Close()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+rig.address+transcriptions, source)
		req.Header.Set("Content-Type", uploadType)
		req.ContentLength = oversized
		go func() { _, _ = io.WriteString(client, uploadForm(oversized, "file")[:2*keptBody]) }()
		res, err := gatetest.Browser(t).Do(req)
		if err != nil || res.StatusCode != http.StatusRequestEntityTooLarge {
			t.Fatal(res, err)
		}
		_ = res.Body.Close()
	})
}

func TestUpload_SecondModelPassesIfTheKeyMayUseIt(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			fmt.Fprint(w, group, " ", digestOf(string(body)))
		}
	}
	eachEntry(t, server, func(f *fleet) {
		for _, c := range []struct {
			key    string
			later  []string
			passes bool
		}{
			{"all", []string{"video"}, true},
			{"chat", []string{"unrouted"}, true},
			{"chat", []string{"video"}, false},
			{"chat", []string{"unrouted", "video"}, false},
		} {
			form := uploadForm(spooled, append([]string{"chat", "file"}, c.later...)...)
			want := "400"
			if c.passes {
				want = "200 chat " + digestOf(form)
			}
			f.expect("POST "+transcriptions, form, want, "Content-Type", uploadType, "Authorization", "Bearer "+c.key)
		}
	})
}

func TestUpload_SecondModelNeverFollowsAnAlias(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rig := newUploadRig(t)
		for _, fields := range [][]string{{"whisper-1", "file", "chat"}, {"whisper-1", "file", "whisper-1"}} {
			status, text := rig.post(transcriptions, uploadType, uploadForm(spooled, fields...), framing{})
			if status != http.StatusBadRequest || rig.complete.Load() != 0 {
				t.Errorf("%v: got %d %s, and %d requests at servers", fields, status, text, rig.complete.Load())
			}
		}
	})
}

func TestUpload_PinnedJSONRunsOnce(t *testing.T) {
	filler := strings.Repeat("x", spooled)
	for path, body := range map[string]string{
		"/v1/embeddings":       `{"model":"whisper","input":"` + filler + `","session_params":{}}`,
		"/v1/audio/speech":     `{"model":"whisper","input":"` + filler + `","parameters":{"sequence_id":1}}`,
		"/v1/chat/completions": `{"messages":"` + filler + `","model":"whisper"}`,
	} {
		synctest.Test(t, func(t *testing.T) {
			rig := newUploadRig(t)
			rig.losses.Store(1)
			status, text := rig.post(path, "application/json", body, framing{})
			if status != http.StatusBadGateway || rig.complete.Load() != 1 || rig.leased.Load() != 1 {
				t.Errorf("%s: got %d %s after %d attempts, %d of them at the primary",
					path, status, text, rig.complete.Load(), rig.leased.Load())
			}
		})
	}
}

// The application gate's routes balance the model plain, and those of the members do not.
func TestUpload_GoesToThePrimaryIfMembersRequireIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rig := newUploadRig(t)
		table := *rig.app.Table()
		table.Settings.Routes = []proxy.Route{{Group: "default", Balance: proxy.BalanceSpread}}
		if err := rig.app.Follow(&table); err != nil {
			t.Fatal(err)
		}
		form := uploadForm(spooled, "plain", "file")
		rig.expect(transcriptions, uploadType, form, form, framing{})
		if leased := rig.leased.Load(); leased != 1 {
			t.Errorf("%d attempts ran at the primary", leased)
		}
		synctest.Wait()
		if retries := gauge(t, rig.app.Current(), `retries_total{group="default"}`); retries != 1 {
			t.Errorf("the gate needed %d retries, want 1", retries)
		}
	})
}
