// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// fleetGroups are the models of a test fleet. The first is the default.
var fleetGroups = []string{"chat", "fraud", "churn", "video"}

// fleetSettings are like those that a fleet gives its gates.
func fleetSettings() proxy.Settings {
	settings := proxy.Settings{
		Group:             "chat",
		Resume:            resume.Always,
		StreamText:        true,
		Protect:           true,
		IgnoreGroupHeader: true,
		Limits:            proxy.Limits{KeptBody: 256 << 10},
		AllowPaths:        []string{"/open"},
		DenyPaths:         []string{"/v1/score", "/jobs/secret"},
		Groups: map[string]proxy.GroupPaths{
			"chat":  {},
			"fraud": {Paths: []string{"/jobs/*"}, Stateless: []string{"/predict"}},
			"churn": {
				Paths:     []string{"POST:/jobs", "/jobs/*", "/classify", "/team.Churn/Train"},
				Stateless: []string{"/predict", "/churn", "/team.Churn/*"},
			},
			"video": {},
		},
	}
	for _, group := range fleetGroups {
		settings.Routes = append(settings.Routes, proxy.Route{Model: group, Group: group, Balance: proxy.BalanceSpread})
	}
	alias := proxy.Route{Model: "org/video-1", ServedModel: "video", Group: "video", Balance: proxy.BalanceSpread}
	settings.Routes = append(settings.Routes, alias)
	return settings
}

// fleet has the primary n1 and the standby n2, each with a server of every group. The key "all" may
// use everything, "chat" and "video" only that group, "twice" and "twice-too" may send two requests
// between them, and "pair" two at a time.
type fleet struct {
	t *testing.T
	// entry has the gate that clients use.
	entry *gatetest.Node
	nodes []*gatetest.Node
	// app is nil unless entry is an application gate.
	app *proxy.AppGate

	mu sync.Mutex
	// seen has "NODE GROUP" for each request of a client that a server got.
	seen []string
}

// fleetServer is the model server of a group on a node.
type fleetServer func(node, group string, w http.ResponseWriter, r *http.Request)

// tellGroup responds with its group, and the path and the body that it got.
func tellGroup(_, group string, w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	fmt.Fprintf(w, "%s %s %s", group, r.URL.Path, body)
}

// eachEntry runs a test in fake time, through an application gate and through a member's gate.
func eachEntry(t *testing.T, server fleetServer, test func(*fleet), change ...func(*proxy.Config)) {
	t.Helper()
	for _, entry := range []string{"application", "member"} {
		t.Run(entry, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(startFleet(t, server, entry == "application", change...)) })
		})
	}
}

func startFleet(t *testing.T, server fleetServer, withApp bool, change ...func(*proxy.Config)) *fleet {
	t.Helper()
	keysFile := filepath.Join(t.TempDir(), "keys")
	const keys = "a: all\nb: chat groups=chat\nc: twice rate=2/day\nc: twice-too\n" +
		"d: pair concurrent=2\ne: video groups=video\n"
	if err := os.WriteFile(keysFile, []byte(keys), 0o600); err != nil {
		t.Fatal(err)
	}
	configure := func(c *proxy.Config) {
		c.Settings = fleetSettings()
		var err error
		c.APIKeys, err = proxy.OpenAPIKeys(keysFile)
		if err != nil {
			t.Fatal(err)
		}
		for _, apply := range change {
			apply(c)
		}
		instance := c.Instances[0]
		c.Instances = nil
		for _, group := range fleetGroups {
			instance.Group = group
			c.Instances = append(c.Instances, instance)
		}
	}

	f := &fleet{t: t}
	world := gatetest.NewWorld(t)
	world.SetStandbys("n2")
	for _, node := range []string{"n1", "n2"} {
		f.nodes = append(f.nodes, world.Add(node, f.handler(node, server), configure))
	}
	world.Serve(f.nodes[0], 7)
	f.entry = f.nodes[1]
	if withApp {
		f.entry = &gatetest.Node{}
		f.app, f.entry.Address = runAppGate(t)
		f.follow()
	}
	f.setFreeDisk(1 << 40)
	wait.Elapse(10 * time.Second) // the gates poll each other
	return f
}

// setFreeDisk gives the spools of all gates a disk with that many free bytes.
func (f *fleet) setFreeDisk(bytes int64) {
	free := func() int64 { return bytes }
	for _, node := range f.nodes {
		node.Gate.SetFreeDisk(free)
	}
	if f.app != nil {
		f.app.Current().SetFreeDisk(free)
	}
}

// handler serves the gates' own requests, and passes those of clients to server.
func (f *fleet) handler(node string, server fleetServer) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		group := r.Header.Get(protocol.HeaderGroup)
		switch {
		case r.URL.Path == "/v1/models" && group != "":
			fmt.Fprintf(w, `{"data":[{"id":%q}]}`, group)
		case group == "", r.URL.Path == "/v1/models", r.URL.Path == "/metrics":
		case strings.HasPrefix(r.URL.Path, "/health"):
		default:
			f.mu.Lock()
			f.seen = append(f.seen, node+" "+group)
			f.mu.Unlock()
			server(node, group, w, r)
		}
	}
}

// follow gives the application gate a table in which some groups have no server.
func (f *fleet) follow(down ...string) {
	table := f.nodes[0].Gate.AppTable(fleetGroups, nil)
	table.Quorum = true
	for _, group := range fleetGroups {
		routes := routing.Group{Primary: routing.Primary{Exists: true}, Kind: table.Groups[group].Kind}
		if !slices.Contains(down, group) {
			routes.Primary = routing.Primary{Exists: true, Node: "n1", Epoch: 7}
			routes.Members = []string{"n1", "n2"}
		}
		table.Groups[group] = routes
	}
	table.Peers = map[string]routing.Peer{}
	for _, node := range f.nodes {
		table.Peers[node.ID] = routing.Peer{Address: node.Address, Pass: node.Gate.Pass()}
	}
	if err := f.app.Follow(table.WithPasses("laptop", time.Now().Add(time.Hour))); err != nil {
		f.t.Fatal(err)
	}
}

// takeSeen returns and forgets the requests that the servers got.
func (f *fleet) takeSeen() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	seen := f.seen
	f.seen = nil
	return seen
}

// expect sends "METHOD PATH" as JSON with the key "all", unless headers say otherwise. The response
// must start with want, which is its status and its body.
func (f *fleet) expect(request, body, want string, headers ...string) {
	f.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	headers = append([]string{"Authorization", "Bearer all", "Content-Type", "application/json"}, headers...)
	res, text := gatetest.Ask(f.t, f.entry, method, path, body, headers...)
	if got := fmt.Sprint(res.StatusCode, " ", text); !strings.HasPrefix(got, want) {
		f.t.Errorf("%s %.60s: got %.200q, want %.200q", request, body, got, want)
	}
}

// formWith returns a multipart form with the boundary b, whose fields are pairs of a name and a
// value.
func formWith(fields ...string) string {
	var form strings.Builder
	for field := range slices.Chunk(fields, 2) {
		fmt.Fprintf(&form, "--b\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n", field[0], field[1])
	}
	return form.String() + "--b--\r\n"
}

var asForm = []string{"Content-Type", "multipart/form-data; boundary=b"}

func TestFleet_NameSelectsModel(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		f.expect("POST /v2/models/fraud/infer", `{}`, "200 fraud")
		f.expect("GET /v2/models/fraud/versions/1/ready", "", "200 fraud")
		f.expect("POST /predictions/churn/2", "x", "200 churn")
		f.expect("GET /v1/audio/voices?model=video", "", "200 video")
		f.expect("POST /embed?model=fraud", `{}`, "200 fraud")
		f.expect("POST /rerank?model=fraud", `{}`, "200 fraud")
		f.expect("POST /v1/completions?model=fraud", `{"model":"chat"}`, "200 chat")
		f.expect("POST /open", `{"model":"churn"}`, `200 churn /open {"model":"churn"}`)
		f.expect("POST /open", formWith("file", "x", "model", "video"), "200 video", asForm...)
		f.expect("POST /open", "a=1&model=video", "200 video", "Content-Type", "application/x-www-form-urlencoded")

		// A name that no route has is the server's business, except in the APIs that require one.
		f.expect("POST /v2/models/resnet/infer", `{}`, "200 chat")
		f.expect("POST /embed", `{"model":"bge"}`, "200 chat")
		f.expect("POST /v1/completions", `{"model":"gpt"}`, "404")
		for _, body := range []string{
			`{"model":"linear"}`,
			`{"model":{"depth":3}}`,
			`{"stream":1,"stream":2}`,
			strings.Repeat(`{"a":`, 1000) + "1" + strings.Repeat("}", 1000),
		} {
			f.expect("POST /open", body, "200 chat /open "+body)
		}
	})
}

func TestFleet_LargeBodyOnOwnPath(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		size, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, group, " ", size)
	}
	file := strings.Repeat("x", 2*int(fleetSettings().Limits.KeptBody))
	eachEntry(t, server, func(f *fleet) {
		named := formWith("file", file, "model", "churn")
		f.expect("POST /predict", named, fmt.Sprint("200 churn ", len(named)), asForm...)
		nameless := formWith("file", file)
		f.expect("POST /open", nameless, fmt.Sprint("200 chat ", len(nameless)), asForm...)
	})
}

func TestFleet_FullDiskNeverSelectsTheWrongModel(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			fmt.Fprint(w, group)
		}
	}
	const refused = `503 {"code":503,"error":"the gate cannot store the request to find its model`
	file := strings.Repeat("x", 2*int(fleetSettings().Limits.KeptBody))
	asJSON := `{"input":"` + file + `","model":"churn"}`
	eachEntry(t, server, func(f *fleet) {
		f.setFreeDisk(0)
		f.expect("POST /predict", formWith("file", file, "model", "churn"), refused, asForm...)
		f.expect("POST /predict", asJSON, refused)

		// All that reach the right model without the spool still pass.
		f.expect("POST /predict", formWith("file", file), "200 fraud", asForm...)
		f.expect("POST /predict", formWith("file", file, "model", "fraud"), "200 fraud", asForm...)
		f.expect("POST /predict", formWith("file", file, "model", "linear"), "200 fraud", asForm...)
		f.expect("POST /predict", formWith("model", "churn", "file", file), "200 churn", asForm...)
		f.expect("POST /m/churn/predict", asJSON, "200 churn")
		f.expect("POST /open", `{"input":"`+file+`","model":"video"}`, "200 video", "Authorization", "Bearer video")

		if f.app != nil { // only the members' disks are full
			f.app.Current().SetFreeDisk(func() int64 { return 1 << 40 })
			f.expect("POST /predict", formWith("file", file, "model", "churn"), "200 churn", asForm...)
			f.expect("POST /predict", asJSON, "200 churn")
			f.expect("POST /predict", asJSON, "403", "Authorization", "Bearer chat")
		}
	})
}

func TestFleet_AModelNamedBeyondTheSpoolLimit(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			fmt.Fprint(w, group)
		}
	}
	limit := 2 * fleetSettings().Limits.KeptBody
	file := strings.Repeat("x", 2*int(limit))
	eachEntry(t, server, func(f *fleet) {
		f.expect("POST /predict", formWith("file", file, "model", "churn"), "413", asForm...)
		f.expect("POST /predict", formWith("file", file, "model", "fraud"), "200 fraud", asForm...)
		f.expect("POST /predict", formWith("model", "churn", "file", file), "200 churn", asForm...)
	}, func(c *proxy.Config) { c.Limits.SpoolBody = limit })
}

func TestFleet_OwnPathsLeadToModel(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		f.expect("POST /churn", `{"model":"chat"}`, "200 churn")
		f.expect("POST /predict", `{}`, "200 fraud")
		f.expect("POST /predict", `{"model":"linear"}`, "200 fraud")
		f.expect("POST /predict", `{"model":"churn"}`, "200 churn")
		f.expect("POST /predict?model=churn", `{}`, "200 churn")
		f.expect("POST /predict", `{"model":"chat"}`, "403")
		f.expect("POST /classify", `{"model":"linear"}`, "200 churn")
		f.expect("POST /classify", `{"model":"chat"}`, "200 chat")
	})
}

func TestFleet_BaseURL(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		f.expect("POST /m/churn/predict", `{"model":"fraud"}`, "200 churn /predict")
		f.expect("POST /m/fraud/v2/models/resnet/infer", `{}`, "200 fraud /v2/models/resnet/infer")
		f.expect("POST /m/fraud/v1/embeddings", `{"model":"ada"}`, `200 fraud /v1/embeddings {"model":"ada"}`)
		f.expect("POST /m/org/video-1/v1/videos", `{"model":"sora"}`, `200 video /v1/videos {"model":"video"}`)
		f.expect("GET /m/fraud/v1/models", "", `200 {"data":[{"id":"fraud"}],`)
		f.expect("POST /predict", `{}`, "200 churn /predict", protocol.HeaderModel, "churn")
		f.takeSeen()

		f.expect("POST /m/fraud/v1/embeddings", `{"model":"chat"}`, "404")
		f.expect("POST /m/nobody/predict", `{}`, "404")
		f.expect("POST /predict", `{}`, "404", protocol.HeaderModel, "nobody")
		f.expect("POST /m/chat/churn", `{}`, "403")
		f.expect("POST /m/chat/sleep", `{}`, "403")
		f.expect("POST /m/chat/../churn/predict", `{}`, "403")
		f.expect("POST /m/chat/v1/score", `{}`, "403")
		f.expect("POST /m/chat%2Fv1/score", `{}`, "403")
		f.expect("POST /v1/score", `{}`, "403", protocol.HeaderModel, "chat")
		f.expect("GET /m/churn/jobs/secret", "", "403")
		f.expect("GET /jobs/secret", "", "403")
		if seen := f.takeSeen(); len(seen) > 0 {
			f.t.Errorf("refused requests have reached %v", seen)
		}
	})
}

func TestFleet_KeysHoldOnEveryWay(t *testing.T) {
	ways := []struct{ request, body, header string }{
		{request: "POST /m/churn/predict", body: `{}`},
		{request: "POST /predict", body: `{}`, header: "churn"},
		{request: "POST /churn", body: `{}`},
		{request: "POST /predict", body: `{}`},
		{request: "POST /open", body: `{"model":"churn"}`},
		{request: "POST /open?model=churn", body: `{}`},
		{request: "POST /v2/models/churn/infer", body: `{}`},
		{request: "GET /jobs/1"},
	}
	eachEntry(t, tellGroup, func(f *fleet) {
		for _, way := range ways {
			f.expect(way.request, way.body, "401", protocol.HeaderModel, way.header, "Authorization", "")
			f.expect(way.request, way.body, "403", protocol.HeaderModel, way.header, "Authorization", "Bearer chat")
		}
		if seen := f.takeSeen(); len(seen) > 0 {
			f.t.Errorf("refused requests have reached %v", seen)
		}
		f.expect("POST /m/chat/open", `{}`, "200 chat", "Authorization", "Bearer chat")

		f.expect("POST /m/chat/open", `{}`, "200", "Authorization", "Bearer twice")
		f.expect("POST /jobs", `{}`, "200", "Authorization", "Bearer twice")
		for _, way := range ways {
			f.expect(way.request, way.body, "429", protocol.HeaderModel, way.header, "Authorization", "Bearer twice")
		}
	})
}

func TestFleet_FollowUpFindsJob(t *testing.T) {
	// The ID of a job is its group.
	server := func(node, group string, w http.ResponseWriter, r *http.Request) {
		if node != "n1" || !strings.Contains(r.URL.Path, "/job-"+group) {
			w.WriteHeader(http.StatusNotFound)
		}
		fmt.Fprint(w, group)
	}
	eachEntry(t, server, func(f *fleet) {
		f.expect("GET /v1/videos/job-video", "", "200 video")
		want := []string{"n1 chat", "n1 fraud", "n1 churn", "n1 video"}
		if seen := f.takeSeen(); !slices.Equal(seen, want) {
			f.t.Errorf("the search went to %v, want %v", seen, want)
		}
		f.expect("DELETE /jobs/job-churn", "", "200 churn")
		want = []string{"n1 fraud", "n1 churn"}
		if seen := f.takeSeen(); !slices.Equal(seen, want) {
			f.t.Errorf("the search went to %v, want %v", seen, want)
		}
		f.expect("GET /m/video/v1/videos/job-video/content", "", "200 video")
		f.expect("GET /v1/videos/unknown", "", "404 chat")
		f.expect("GET /v1/videos/job-video", "", "404 chat", "Authorization", "Bearer chat")

		if f.app != nil {
			f.follow("chat")
			began := time.Now()
			f.expect("GET /v1/videos/job-video", "", "200 video")
			if waited := time.Since(began); waited >= time.Second {
				f.t.Errorf("the search has waited %v for a group that is down", waited)
			}
		}
	})
}

func TestFleet_PreflightsAndListsNeedNoFirstModel(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		switch {
		case group == "chat" || group == "fraud":
			w.WriteHeader(http.StatusNotFound)
		case r.Method == http.MethodOptions && group == "video":
			w.Header().Set("Access-Control-Allow-Origin", "*")
			fmt.Fprint(w, group)
		default:
			fmt.Fprintf(w, `{"models":[{"name":%q}]}`, group)
		}
	}
	eachEntry(t, server, func(f *fleet) {
		ask := func() {
			began := time.Now()
			f.expect("OPTIONS /v1/audio/speech", "", "200 video",
				"Authorization", "", "Origin", "http://page", "Access-Control-Request-Method", "POST")
			f.expect("GET /api/version", "", `200 {"models":[{"name":"churn"}]}`)
			f.expect("GET /api/ps", "", `200 {"models":[{"name":"churn"},{"name":"video"}]}`)
			f.expect("GET /api/ps", "", "404", "Authorization", "Bearer all", protocol.HeaderModel, "fraud")
			f.expect("GET /v1/models", "", "200")
			if waited := time.Since(began); waited >= time.Second {
				f.t.Errorf("the requests took %v", waited)
			}
		}
		ask()
		f.expect("GET /api/ps", "", "404", "Authorization", "Bearer chat")
		if f.app != nil {
			f.follow("chat")
			ask()
		}
	})
}

func TestFleet_OnlyStatelessRequestsRunTwice(t *testing.T) {
	// Each request loses the first server that gets it.
	var ids sync.Map
	server := func(node, group string, w http.ResponseWriter, r *http.Request) {
		if _, again := ids.LoadOrStore(r.Header.Get(protocol.HeaderRequestID), true); !again {
			_, _ = io.Copy(io.Discard, r.Body)
			panic(http.ErrAbortHandler)
		}
		tellGroup(node, group, w, r)
	}
	const imageAsURL = `{"model":"video","response_format":"url"}`
	eachEntry(t, server, func(f *fleet) {
		f.expect("POST /churn", `{}`, "200 churn")
		f.expectServers("the prediction", 2)
		f.expect("POST /v1/images/generations", `{"model":"video","response_format":"b64_json"}`, "200 video")
		f.expectServers("the image", 2)
		f.expect("POST /v1/images/edits", formWith("model", "video", "response_format", "b64_json"), "200", asForm...)
		f.expectServers("the edit", 2)
		f.expect("POST /v1/images/generations", imageAsURL, "200 video")
		f.expectServers("the image with a URL", 1) // its URL must lead to the primary

		for _, request := range []string{"POST /jobs", "POST /classify", "PUT /m/churn/jobs/1", "POST /open"} {
			f.expect(request, `{}`, "502")
			if seen := f.takeSeen(); len(seen) != 1 || !strings.HasPrefix(seen[0], "n1") {
				f.t.Errorf("%s went to %v, want the primary once", request, seen)
			}
		}
	})
}

func TestFleet_HealthChecksSeeStatelessPaths(t *testing.T) {
	server := func(_, _ string, _ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		wait.Elapse(2 * time.Second)
	}
	eachEntry(t, server, func(f *fleet) {
		for path, want := range map[string]int{"/churn": 1, "/jobs": 0} {
			var client sync.WaitGroup
			client.Go(func() { f.expect("POST "+path, `{}`, "200") })
			wait.Elapse(time.Second)
			waiting := 0
			for _, node := range f.nodes {
				if node.Gate.Work("churn").LongestWait > 0 {
					waiting++
				}
			}
			if waiting != want {
				f.t.Errorf("%s: %d requests wait for the engine, want %d", path, waiting, want)
			}
			client.Wait()
		}
	})
}
