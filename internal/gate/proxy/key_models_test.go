// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// sharedStore stands in for servers that all have every model, and read a name in every way that
// some real server does. Only the model "chat" is for the key of that name.
type sharedStore struct {
	// unrouted is a model that no route names, and that the key must not reach either. It may be empty.
	unrouted string

	mu sync.Mutex
	// used has each model that a request has run, or "input" for one that took input without a name.
	used []string
}

var (
	ollamaName = regexp.MustCompile(
		`(?i)^(?:\w+://)?(?:registry\.ollama\.ai/)?(?:library/)?([\w-]+)(?::latest)?(?::local)?(?:@.*)?$`,
	)
	modelInPath = regexp.MustCompile(`^/(?:v[12]/models|predictions)/([^/]+)`)
	modelInForm = regexp.MustCompile(`(?i)[; ]name="?model"?(?:;[^\r]*)?\r\n(?:[^\r]+\r\n)*\r\n([^\r]*)\r\n--`)
)

func (s *sharedStore) serve(_, group string, w http.ResponseWriter, r *http.Request) {
	content := io.Reader(r.Body)
	if r.Header.Get("Content-Encoding") == "gzip" {
		content, _ = gzip.NewReader(r.Body)
	}
	body, err := io.ReadAll(content)
	if err != nil {
		return // the gate has aborted the upload
	}

	var used []string
	if len(body) > 0 || r.URL.RawQuery != "" {
		used = append(used, "input", group)
	}
	for _, name := range namesForServer(r, body) {
		if match := ollamaName.FindStringSubmatch(name); match != nil {
			used = append(used, strings.ToLower(match[1]))
		}
	}
	s.mu.Lock()
	s.used = append(s.used, used...)
	s.mu.Unlock()

	entries := `[{"name":"chat:latest"},{"name":"fraud:latest"},{"name":"` + s.unrouted + `"}]`
	switch r.URL.Path {
	case "/api/tags", "/api/ps":
		fmt.Fprint(w, `{"models":`+entries+`}`)
	case "/models":
		fmt.Fprint(w, `{"models":`+entries+`,"data":`+strings.ReplaceAll(entries, "name", "id")+`}`)
	case "/v2/repository/index":
		fmt.Fprint(w, entries)
	}
}

// namesForServer returns each name that some server would take from a request.
func namesForServer(r *http.Request, body []byte) []string {
	if match := modelInPath.FindStringSubmatch(path.Clean(r.URL.Path)); match != nil {
		return match[1:]
	}

	names := r.URL.Query()["model"]
	var fields struct {
		Model, Name string
		LoraPath    any `json:"lora_path"`
		Parameters  struct {
			AdapterID string `json:"adapter_id"`
		}
	}
	_ = json.NewDecoder(bytes.NewReader(bytes.ReplaceAll(body, []byte{0}, nil))).Decode(&fields) // UTF-16 too
	if fields.Model == "" && path.Clean(r.URL.Path) == "/api/show" {
		fields.Model = fields.Name
	}
	names = append(names, fields.Model)

	// Only Ollama finds a model that no route has, and it has no adapters.
	adapters := strings.Fields(strings.Trim(fmt.Sprint(fields.LoraPath), "[]") + " " + fields.Parameters.AdapterID)
	names = append(names, slices.DeleteFunc(adapters, func(name string) bool {
		return strings.Contains(strings.ToLower(name), "secret")
	})...)

	switch kind := r.Header.Get("Content-Type"); {
	case strings.HasPrefix(kind, "multipart/"):
		for _, match := range modelInForm.FindAllSubmatch(body, -1) {
			names = append(names, string(match[1]))
		}
	case strings.HasSuffix(kind, "urlencoded") && !bytes.HasPrefix(body, []byte("{")):
		form, _ := url.ParseQuery(string(body))
		names = append(names, form["model"]...)
	}
	return names
}

func (s *sharedStore) takeUsed() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	used := s.used
	s.used = nil
	return used
}

// No generated request makes a server run a model that its key lacks, or shows it such a model. None
// without a key carries input.
func TestKeys_GeneratedRequestsReachOnlyTheirModels(t *testing.T) {
	setups := []struct {
		withApp  bool
		kind     string
		unrouted string
	}{{true, "ollama", "secret"}, {true, "triton", ""}, {false, "ollama", "secret"}, {false, "llamacpp", ""}}

	for i, setup := range setups {
		t.Run(fmt.Sprint(setup.kind, "/", setup.withApp), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &sharedStore{unrouted: setup.unrouted}
				f := startFleet(t, store.serve, setup.withApp, gatetest.OfKind(setup.kind), func(c *proxy.Config) {
					c.Groups["chat"] = proxy.GroupPaths{Paths: []string{"/api/**", "/v2/models/**"}}
					if setup.unrouted == "" {
						c.Groups["churn"] = proxy.GroupPaths{Paths: []string{"/**"}}
					}
					if setup.withApp {
						c.Routes[0].ServedModel = "chat" // other names become aliases
					}
				})

				served := 0
				first, end := generatedSeeds(i)
				for seed := first; seed < end && !t.Failed(); seed++ {
					d := newDice(seed)
					request := generateNamingRequest(d)
					hasKey := !d.oneIn(5)
					if hasKey {
						request.header.Set("Authorization", "Bearer chat")
					}
					got := request.send(t, f.entry.Address)
					f.takeSeen()

					for _, used := range store.takeUsed() {
						lacked := used == "fraud" || used == "churn" || used == "video" || used == setup.unrouted
						if (hasKey && lacked) || (!hasKey && used == "input") {
							t.Errorf("seed %d: a server has used %q for %v", seed, used, request)
						}
						if used == "chat" {
							served++
						}
					}
					describesAlias := strings.Contains(request.target, "/v1/models/")
					listed := strings.Contains(got.body, `"fraud`) ||
						(setup.unrouted != "" && strings.Contains(got.body, setup.unrouted))
					if got.status == http.StatusOK && listed && !describesAlias {
						t.Errorf("seed %d: got the list %s for %v", seed, got.body, request)
					}
				}
				if total := int(end - first); served < total/20 && !t.Failed() {
					t.Errorf("only %d of %d requests have run the key's own model", served, total)
				}
			})
		})
	}
}

func generateName(d dice) string {
	name := d.oneOf("chat", "chat", "chat", "fraud", "fraud", "secret", "gpt-4")
	if d.oneIn(2) {
		return name
	}
	if d.oneIn(3) {
		name = strings.ToUpper(name)
	}
	return d.oneOf("", "", "library/", "Registry.Ollama.AI/library/", "https://registry.ollama.ai/library/") + name +
		d.oneOf("", "", ":latest", ":LATEST", ":latest:local", "@sha256:1")
}

func generateNamingRequest(d dice) rawRequest {
	name := generateName(d)
	inPath := url.PathEscape(name)
	request := d.oneOf("POST /v1/chat/completions", "POST /v1/chat/completions", "POST /api/generate", "POST /api/show",
		"POST /api/show", "POST /api/show/", "POST /api//chat", "POST /v1/audio/transcriptions", "POST /v1/videos",
		"PUT /generate", "POST /invocations", "POST /v1/responses/input_tokens", "POST /v2/models/"+inPath+"/infer",
		"POST /v2/models//"+inPath+"/infer", "POST /predictions/"+inPath, "GET /v1/models/"+inPath, "GET /props",
		"GET /api/tags", "GET /api/ps", "GET /models", "POST /v2/repository/index", "POST /ping", "GET /ready",
		"GET /v2/health/live", "OPTIONS /predict", "OPTIONS /v1/completions", "GET /", "HEAD /")

	r := rawRequest{header: http.Header{"Access-Control-Request-Method": {"POST"}}}
	r.method, r.target, _ = strings.Cut(request, " ")
	r.target = d.oneOf("", "", "/m/chat", "/m/chat", "/m/fraud") + r.target
	if d.oneIn(10) {
		r.header.Set("X-Ha-Model", d.oneOf("chat", "fraud"))
	}
	if d.oneIn(4) {
		r.target += "?" + d.oneOf(
			"model=",
			"%6Dodel=",
			"model=chat&model=",
			"prompt=",
		) + url.QueryEscape(
			generateName(d),
		)
	}
	if r.method == "POST" || r.method == "PUT" || (r.method == "GET" && d.oneIn(6)) {
		generateNamingBody(d, &r, name)
	}
	return r
}

func generateNamingBody(d dice, r *rawRequest, name string) {
	filler := strings.Repeat("x", []int{1, 1, 1, 1, 1, 1, 1, 1, 20_000, 300_000}[d.IntN(10)])
	switch d.IntN(4) {
	case 0:
		disposition := d.oneOf(`form-data; name="model"`, `attachment; name="model"`, `form-data; NAME=model`,
			`form-data; name="x"; name="model"`, `form-data; name="model"; name*=utf-8''x`,
			"form-data; name=x\r\nContent-Disposition: form-data; name=model")
		field := "--b\r\nContent-Disposition: " + disposition + "\r\n\r\n" + name + "\r\n--b--\r\n"
		r.body = strings.TrimSuffix(formWith(d.oneOf("model", "x"), "chat", "file", filler), "--b--\r\n") + field
		r.header.Set(
			"Content-Type",
			d.oneOf(asForm[1], asForm[1], asForm[1], "multipart/form-data; boundary=a; boundary=b"),
		)
	case 1:
		r.body = d.oneOf("", "model=chat&", "x="+filler+"&") + "model=" + url.QueryEscape(name)
		r.header.Set("Content-Type", "application/x-www-form-urlencoded")
	default:
		key := d.oneOf("model", "model", "Model", `\u006dodel`, "name", "Name")
		before := d.oneOf("", "", `"model":"chat",`, `"model":"",`, `"name":"chat",`, `"x":"`+filler+`",`)
		after := d.oneOf("", "", "", `,"name":null`, `,"lora_path":NAME`, `,"y":"`+filler+`","lora_path":["a",NAME]`,
			`,"parameters":{"seed":[1],"Adapter_\u0069d":NAME}`)
		after = strings.Replace(after, "NAME", strconv.Quote(generateName(d)), 1)
		r.body = fmt.Sprintf(`{%s"%s":%q%s}`, before, key, name, after) + d.oneOf("", "", " {}")
		if d.oneIn(20) {
			r.body = strings.Join(strings.Split(r.body, ""), "\x00") + "\x00"
		}
		r.header.Set("Content-Type", d.oneOf("application/json", "application/json", "text/plain", "audio/wav"))
	}
	if d.oneIn(10) {
		r.header.Set("Content-Encoding", "gzip")
		r.body = gzipText(r.body)
	}
	r.chunked = d.oneIn(4)
}
