// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/serverside"
)

func TestRoute(t *testing.T) {
	s := Settings{Group: "default", Routes: []Route{
		{Host: "chat.example.org", Group: "chat"},
		{Host: "*.example.org", Path: "/v1/embeddings", Group: "embed", Standbys: true},
		{Path: "/images/", Group: "images"},
		{Path: "/v1/models", Standbys: true},
	}}
	for _, c := range []struct {
		url, named, group string
		standbys          bool
	}{
		{"http://chat.example.org/x", "", "chat", false},
		{"http://CHAT.example.org.:8080/x", "", "chat", false},
		{"http://a.example.org/v1/embeddings", "", "embed", true},
		{"http://example.org/v1/embeddings", "", "default", false},
		{"http://h/images", "", "images", false},
		{"http://h/images/1", "", "images", false},
		{"http://h/imagesque", "", "default", false},
		{"http://h/x/../images/1", "", "images", false},
		{"http://h/images/../v1/models", "", "default", true},
		{"http://h/images", "other", "other", false},
		{"http://chat.example.org/images", "images", "images", false},
		{"http://h/v1/models", "default", "default", true},
	} {
		r := httptest.NewRequest("GET", c.url, nil)
		if c.named != "" {
			r.Header.Set("X-HA-Group", c.named)
		}
		got, _ := s.route(r.Header.Get(protocol.HeaderGroup), r.Host, r.URL.Path)
		if got.Group != c.group || got.Standbys != c.standbys {
			t.Errorf("%s %s: %+v", c.url, c.named, got)
		}
	}
}

// A gate beside one instance is for its group, unless somebody says otherwise.
func TestGate_Groups(t *testing.T) {
	chat, embed := serverside.Instance{Group: "chat"}, serverside.Instance{Group: "embed"}
	for _, c := range []struct {
		name   string
		group  string
		beside []serverside.Instance
		routes []Route
		want   string
	}{
		{name: "alone", want: "default"},
		{name: "beside one", beside: []serverside.Instance{chat}, want: "chat"},
		{name: "beside two", beside: []serverside.Instance{chat, embed}, want: "default"},
		{name: "told", group: "images", beside: []serverside.Instance{chat}, want: "images"},
		{
			name:   "routes",
			beside: []serverside.Instance{chat},
			routes: []Route{{Path: "/e", Group: "embed"}, {Path: "/c"}, {Path: "/f", Group: "embed"}},
			want:   "chat embed",
		},
		{
			name:   "a route for all",
			beside: []serverside.Instance{chat},
			routes: []Route{{Path: "/", Group: "embed"}, {Group: "never"}},
			want:   "embed",
		},
	} {
		g, err := New(Config{
			Node:      "n1",
			Cluster:   emptyCluster{},
			Instances: c.beside,
			Group:     c.group, Routes: c.routes,
		})
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(g.Groups(), " "); got != c.want {
			t.Errorf("%s: requests go to %s, want %s", c.name, got, c.want)
		}
		if x := g.newRequest(httptest.NewRequest("GET", "/c", nil), nil); !strings.Contains(c.want, x.Group) {
			t.Errorf("%s: a request goes to %s, want %s", c.name, x.Group, c.want)
		}
	}
}

func TestStrip(t *testing.T) {
	for from, want := range map[string]string{
		"/chat/v1/x":   "/v1/x",
		"/chat":        "/",
		"/chat/":       "/",
		"/chatter":     "/chatter",
		"/chat/a%2Fb":  "/a%2Fb",
		"/a/../chat/x": "/a/../chat/x",
	} {
		u, err := url.Parse(from)
		if err != nil {
			t.Fatal(err)
		}
		strip(u, "/chat/")
		if u.EscapedPath() != want {
			t.Errorf("%s becomes %s, want %s", from, u.EscapedPath(), want)
		}
	}
}

func TestSettings_DefaultResume(t *testing.T) {
	s := Settings{Resume: resume.Same}
	if got, _ := s.route("", "h", "/"); got.Resume != resume.Same {
		t.Errorf("without routes: %q", got.Resume)
	}
	s.Routes = []Route{{Path: "/own", Resume: resume.Any}, {Path: "/unset"}}
	for path, want := range map[string]resume.Mode{"/own": resume.Any, "/unset": resume.Same, "/other": resume.Same} {
		if got, _ := s.route("", "h", path); got.Resume != want {
			t.Errorf("%s: got %q, want %q", path, got.Resume, want)
		}
	}
}
