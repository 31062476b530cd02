// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// listingServer responds with the model that it was asked for.
type listingServer struct {
	// adapter is a further model in its list. key, if set, is its API key.
	adapter atomic.Value
	key     string
}

func (s *listingServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	switch adapter, _ := s.adapter.Load().(string); {
	case s.key != "" && r.Header.Get("Authorization") != s.key:
		w.WriteHeader(http.StatusUnauthorized)
	case r.URL.Path == "/v1/models":
		fmt.Fprintf(
			w,
			`{"data":[{"id":"base","aliases":["b-second"]},{"id":"a"},{"id":"b-tag:latest"},{"id":"unrouted"},{"id":%q}]}`,
			adapter,
		)
	default:
		fmt.Fprint(w, gjson.GetBytes(body, "model").Str)
	}
}

// fleetRoutes are what hactl init writes for the names base, a and b*.
func fleetRoutes(c *proxy.Config) {
	c.Routes = []proxy.Route{{Model: "base"}, {Model: "a", ServedModel: "base"}, {Model: "b*", ServedModel: "base"}}
}

func modelAtServer(t *testing.T, entry *gatetest.Node, model string, headers ...string) string {
	t.Helper()
	res, got := gatetest.Ask(
		t,
		entry,
		http.MethodPost,
		"/v1/embeddings",
		fmt.Sprintf(`{"model":%q}`, model),
		headers...,
	)
	if res.StatusCode != http.StatusOK {
		return fmt.Sprint(res.StatusCode)
	}
	return got
}

func TestAlias_ListedNamesAreUnchanged(t *testing.T) {
	//nolint:thelper // the body of the test
	gatetest.TwoSteps(t, &listingServer{}, func(t *testing.T, _, entry *gatetest.Node) {
		for model, want := range map[string]string{
			"a": "a", "b-tag": "b-tag", "b-second": "b-second", "base:a": "base:a", "unrouted": "unrouted",
			"b-alias": "base", "base:other": "base", strings.Repeat("b", 1000): "base", "unknown": "404",
		} {
			if got := modelAtServer(t, entry, model); got != want {
				t.Errorf("%.20s: got %.20s, want %s", model, got, want)
			}
		}
		_, text := gatetest.Ask(t, entry, http.MethodGet, "/v1/models", "")
		if !strings.HasPrefix(gjson.Get(text, "data.#.id").Raw, `["base","a","b-tag:latest","unrouted"`) {
			t.Errorf("the list is %s", text)
		}
	}, fleetRoutes)
}

func TestAlias_AdapterThatIsLoadedLater(t *testing.T) {
	server := &listingServer{}
	gatetest.TwoSteps(t, server, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		server.adapter.Store("")
		if got := modelAtServer(t, entry, "b-seen"); got != "base" {
			t.Errorf("before the adapter is loaded, the server got %s", got)
		}
		for _, name := range []string{"b-new", "new"} {
			server.adapter.Store(name)
			if modelAtServer(t, entry, name) != name {
				t.Errorf("the first request for %s did not reach it", name)
			}
		}
		server.adapter.Store("b-seen")
		wait.Elapse(time.Second) // the gate remembers an alias for that long
		gatetest.Until(t, func() error {
			if got := modelAtServer(t, entry, "b-seen"); got != "b-seen" {
				return fmt.Errorf("the server got %s", got)
			}
			return nil
		})
	}, fleetRoutes)
}

func TestAlias_WrongKeyDoesNotMakeAnAlias(t *testing.T) {
	//nolint:thelper // the body of the test
	gatetest.TwoSteps(t, &listingServer{key: "Bearer right"}, func(t *testing.T, _, entry *gatetest.Node) {
		for _, c := range [][2]string{{"Bearer wrong", "401"}, {"Bearer right", "a"}} {
			if got := modelAtServer(t, entry, "a", "Authorization", c[0]); got != c[1] {
				t.Errorf("with %s: got %s, want %s", c[0], got, c[1])
			}
		}
	}, fleetRoutes)
}

func TestAlias_AdapterWhileThereIsNoPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary, entry := w.Add("n1", &listingServer{}, fleetRoutes), w.Add("n2", nil, fleetRoutes)
		got := make(chan string, 1)
		go func() {
			_, text, err := gatetest.TryAsk(t, entry, http.MethodPost, "/v1/embeddings", `{"model":"a"}`)
			got <- fmt.Sprint(text, err)
		}()
		gatetest.Until(t, func() error {
			if entry.Requests() == 0 {
				return io.ErrNoProgress
			}
			return nil
		})
		w.Serve(primary, 7)
		if model := <-got; model != "a<nil>" {
			t.Errorf("the server got %s", model)
		}
	})
}

func TestAlias_OwnNameKeepsTheLimitsOfItsAlias(t *testing.T) {
	//nolint:thelper // the body of the test
	gatetest.TwoSteps(t, &listingServer{}, func(t *testing.T, _, entry *gatetest.Node) {
		if got := modelAtServer(t, entry, "base") + " " + modelAtServer(t, entry, "base"); got != "base 429" {
			t.Errorf("got %s", got)
		}
	}, func(c *proxy.Config) {
		c.Routes = []proxy.Route{
			{Model: "free", ServedModel: "a"},
			{Model: "scarce", ServedModel: "base", Clients: &proxy.ClientLimits{Rate: "1/day"}},
		}
	})
}

func TestAlias_WildcardDoesNotLiftAnotherRoutesLimits(t *testing.T) {
	limits := &proxy.ClientLimits{Rate: "1/day"}
	for model, scarce := range map[string]proxy.Route{
		"a":      {Model: "scarce", ServedModel: "a", Clients: limits},
		"base:a": {Model: "a", ServedModel: "base", Clients: limits},
	} {
		t.Run(model, func(t *testing.T) {
			//nolint:thelper // the body of the test
			gatetest.TwoSteps(t, &listingServer{}, func(t *testing.T, _, entry *gatetest.Node) {
				got := []string{
					modelAtServer(t, entry, model), modelAtServer(t, entry, model), modelAtServer(t, entry, "other"),
				}
				if want := []string{model, "429", "base"}; !slices.Equal(got, want) {
					t.Errorf("got %q, want %q", got, want)
				}
			}, func(c *proxy.Config) { c.Routes = []proxy.Route{scarce, {ServedModel: "base"}} })
		})
	}
}

func TestAlias_ModelOfAnotherHostStaysThere(t *testing.T) {
	for want, public := range map[string]proxy.Route{"404": {Model: "base"}, "base": {ServedModel: "base"}} {
		t.Run(want, func(t *testing.T) {
			//nolint:thelper // the body of the test
			gatetest.TwoSteps(t, &listingServer{}, func(t *testing.T, _, entry *gatetest.Node) {
				for model, want := range map[string]string{
					"a":        want,
					"base:a":   want,
					"b-tag":    want,
					"unrouted": "unrouted",
				} {
					if got := modelAtServer(t, entry, model); got != want {
						t.Errorf("%s: got %s, want %s", model, got, want)
					}
				}
				_, text := gatetest.Ask(t, entry, http.MethodGet, "/v1/models", "")
				if public.Model != "" && strings.Contains(text, `"a"`) {
					t.Errorf("the list is %s", text)
				}
			}, func(c *proxy.Config) {
				c.Routes = []proxy.Route{
					{Host: "staff.example.org", Model: "a"},
					{Path: "/paid", ServedModel: "b-tag"},
					public,
				}
			})
		})
	}
}
