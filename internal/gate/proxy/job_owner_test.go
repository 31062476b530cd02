// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"path"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
)

// jobServer has videos and images with counted IDs in the group video. Each belongs to the name in
// X-HA-Client, which the server reports but does not check.
type jobServer struct {
	mu sync.Mutex
	// owners has the name for each ID.
	owners map[string]string
	// misused describes each request that has reached another name's job.
	misused []string
}

var jobInPath = regexp.MustCompile(`^/v1/(?:videos|images)/(\d+)`)

func (s *jobServer) serve(_, group string, w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	s.mu.Lock()
	defer s.mu.Unlock()
	name := r.Header.Get("X-Ha-Client")
	next := strconv.Itoa(len(s.owners) + 1)
	cleaned := path.Clean(r.URL.Path)
	id := jobInPath.FindStringSubmatch(cleaned)

	switch {
	case group != "video":
		w.WriteHeader(http.StatusNotFound)
	case r.Method == http.MethodPost && cleaned == "/v1/videos":
		s.owners[next] = name
		fmt.Fprintf(w, `{"id":%q,"metadata":{"id":"1"}}`, next)
	case cleaned == "/v1/images/generations":
		s.owners[next] = name
		fmt.Fprintf(w, `{"data":[{"url":"/v1/images/%s/content","revised_prompt":"/v1/images/1/content"}]}`, next)
	case cleaned == "/v1/videos":
		fmt.Fprint(w, `{"data":[{"id":"1"},{"id":"2"}]}`)
	case id != nil && s.owners[id[1]] != "":
		if s.owners[id[1]] != name {
			s.misused = append(s.misused, fmt.Sprint(name, " ", r.Method, " ", r.RequestURI))
		}
		fmt.Fprint(w, "job of ", s.owners[id[1]])
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

func TestJobs_BelongToTheNameThatCreatedThem(t *testing.T) {
	server := &jobServer{}
	listsVideos := func(c *proxy.Config) { c.AllowPaths = []string{"GET:/v1/videos"} }
	asOther := []string{"Authorization", "Bearer video", "X-Ha-Client", "a", "Connection", "X-Ha-Client"}
	eachEntry(t, server.serve, func(f *fleet) {
		server.owners = map[string]string{}
		f.expect("POST /v1/videos", `{"model":"video"}`, `200 {"id":"1"`)
		f.expect("POST /v1/videos", `{"model":"video"}`, `200 {"id":"2"`, asOther...)
		f.expect("POST /v1/images/generations", `{"model":"video"}`, "200", asOther...)

		f.expect("GET /v1/videos/1", "", "404", asOther...)
		f.expect("DELETE /m/video/v1/videos/1", "", "404", asOther...)
		f.expect("GET /v1/images/3/content", "", "404")
		f.expect("GET /m/video/v1/videos", "", `200 {"data":[{"id":"2"}]}`, asOther...)

		f.expect("GET /v1/videos/1/content", "", "200 job of a")
		f.expect("GET /v1/images/3/content", "", "200 job of e", asOther...)

		// A job from before the upgrade has no known owner.
		server.owners["4"] = "a"
		f.expect("GET /v1/videos/4", "", "200 job of a")
	}, listsVideos)
}

// No generated request reaches a job of another name, and each name keeps its own.
func TestJobs_GeneratedRequestsReachOnlyTheirOwn(t *testing.T) {
	for i, setup := range []struct{ withApp, protect bool }{{true, true}, {true, false}, {false, true}, {false, false}} {
		t.Run(fmt.Sprintf("%+v", setup), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := &jobServer{owners: map[string]string{}}
				f := startFleet(t, server.serve, setup.withApp, withKinds, func(c *proxy.Config) {
					c.Groups["fraud"] = proxy.GroupPaths{Paths: []string{"/**"}}
					c.Protect, c.AllowPaths, c.DenyPaths = setup.protect, nil, nil
				})

				first, end := generatedSeeds(i)
				for seed := first; seed < end && !t.Failed(); seed++ {
					d := newDice(seed)
					key, name, _ := strings.Cut(d.oneOf("all a", "video e", "chat b"), " ")
					id := strconv.Itoa(max(1, len(server.owners)-d.IntN(5)))
					request, plain := generateJobRequest(d, id)
					request.header.Set("X-Api-Key", key)
					got := request.send(t, f.entry.Address)
					f.takeSeen()

					if len(server.misused) > 0 {
						t.Errorf("seed %d: %v", seed, server.misused)
					}
					if plain && server.owners[id] == name && got.body != "job of "+name {
						t.Errorf("seed %d: the owner got %d %s for %v", seed, got.status, got.body, request)
					}
				}
				if len(server.owners) == 0 {
					t.Error("no job was created")
				}
			})
		})
	}
}

// generateJobRequest returns a request that creates a job or asks about one. plain is set if it asks in
// the documented way.
func generateJobRequest(d dice, id string) (r rawRequest, plain bool) {
	r.header = http.Header{"Content-Type": {"application/json"}, "Accept-Encoding": {"gzip"}}
	r.header.Set(d.oneOf("X-Ha-Client", "X_Ha_Client"), d.oneOf("a", "e"))
	base := d.oneOf("", "/m/video", "/m/org/video-1")
	if d.oneIn(5) {
		r.method = "POST"
		r.target = base + d.oneOf("/v1/videos", "/v1/videos", "/v1/videos/", "/v1//videos", "/v1/images/generations")
		r.body = `{"model":"video"}`
		r.chunked = d.oneIn(3)
		return r, false
	}

	plain = d.oneIn(2)
	request := d.oneOf(
		"GET /v1/videos/ID",
		"GET /v1/videos/ID/content",
		"DELETE /v1/videos/ID",
		"GET /v1/images/ID/content",
	)
	if !plain {
		request = d.oneOf("GET", "HEAD", "DELETE", "POST", "PUT") + " " + d.oneOf(
			"/v1/videos/ID/",
			"/v1/videos//ID",
			"/v1/videos/x/../ID",
			"/v1/videos/./ID",
			"/v1/videos%2FID",
			"/v1/%76ideos/ID",
			"/x/../v1/videos/ID",
			"/v1/videos/ID/remix",
			"/v1/images/ID",
			"/v1/videos/ID?model=video",
		)
	}
	r.method, r.target, _ = strings.Cut(strings.Replace(request, "ID", id, 1), " ")
	r.target = base + r.target
	return r, plain
}
