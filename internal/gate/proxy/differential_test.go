// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// Each generated request goes to an echo server directly and through the gates. What the server sees
// and what the client gets may differ only as docs/reference/proxy.md says.
func TestDifferential_GatesChangeOnlyWhatIsDocumented(t *testing.T) {
	allowed := readDocumentedHeaders(t)
	setups := []struct {
		name    string
		withApp bool
		paths   proxy.GroupPaths
	}{
		{"application/paths", true, proxy.GroupPaths{Paths: []string{"/**"}}},
		{"application/stateless", true, proxy.GroupPaths{Stateless: []string{"/**"}}},
		{"member/paths", false, proxy.GroupPaths{Paths: []string{"/**"}}},
		{"member/stateless", false, proxy.GroupPaths{Stateless: []string{"/**"}}},
	}
	for i, setup := range setups {
		t.Run(setup.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				echo := &echoServer{}
				alone := gatetest.NewUnstartedServer(t, echo)
				alone.Config.Protocols = new(http.Protocols)
				alone.Config.Protocols.SetHTTP1(true)
				alone.Config.Protocols.SetUnencryptedHTTP2(true)
				alone.Start()
				defer alone.Close()

				server := func(_, _ string, w http.ResponseWriter, r *http.Request) { echo.ServeHTTP(w, r) }
				f := startFleet(t, server, setup.withApp, func(c *proxy.Config) {
					c.Groups["video"] = setup.paths
					c.DenyPaths = nil
				})

				first, end := generatedSeeds(i)
				for seed := first; seed < end && !t.Failed(); seed++ {
					d := newDice(seed)
					request := generateRequest(d)
					echo.script(generateResponse(d, request.method))
					direct := echo.exchange(t, request, alone.Listener.Addr().String())

					base := d.oneOf("", "/m/video", "/m/org/video-1")
					request.target = base + request.target
					gated := echo.exchange(t, request, f.entry.Address)
					f.takeSeen()
					for _, difference := range allowed.compare(direct, gated, base, setup.paths.Stateless != nil) {
						t.Errorf("seed %d: %s\nin %v\nwith %d %.99q",
							seed, difference, request, direct.got.status, direct.got.body)
					}
				}
			})
		})
	}
}

// The parts from which requests and responses are made.
var (
	pathSegments = []string{
		"detect", "files", "A", "", ".", "..", "%2e%2E", "my%20photo.txt", "caf%C3%A9", "café", "100%25", "%2541",
		"a%2Fb", "%41", "a;v=1", "a+b", "a:b@c", "file=", "(x)", "[0]", "a|b", "%5C", "%3F", "%00", "~", "*",
	}
	queries = []string{
		"", "", "?", "?a=1&a=2", "?q=a%20b+c", "?x=%zz", "?a=1;b=2", "?model=other", "?=&&", "?u=http://x/y?z",
	}
	requestHeaders = []string{
		"Accept: */*", "Accept: text/event-stream", "Accept-Encoding: gzip, br", `Cookie: a=1; b="2"`,
		"Cookie: session=x", "Range: bytes=0-1", `If-None-Match: W/"1"`, "X-Empty: ", "X_Under_Score: 1",
		"X-Twice: a", "X-Twice: b, c", "X-Accent: é", "Origin: https://app.example",
		"Referer: http://" + publicHost + "/", "Mcp-Session-Id: 1", "Last-Event-Id: 7", "X-Request-Id: mine",
		"Idempotency-Key: 1", "Traceparent: 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
		"Te: trailers", "X-Forwarded-Proto: ftp", "Forwarded: for=1.2.3.4", "X-Ha-Epoch: 1",
	}
	statuses = []int{200, 200, 200, 200, 201, 202, 204, 206, 302, 303, 304, 307, 400, 401, 403, 404, 405, 422, 429, 500}

	responseHeaders = []string{
		"Location: /jobs/1?next=/a", "Location: {origin}/detect/", "Location: next", "Location: {origin}{prefix}/ui",
		"Location: https://login.example/a", "Set-Cookie: a=1; Path=/; HttpOnly", "Set-Cookie: b=2; path=/ui; Secure",
		"Set-Cookie: c=3", `Etag: "1"`, "Cache-Control: no-cache", "Vary: Origin", "Access-Control-Allow-Origin: *",
		`Www-Authenticate: Bearer realm="x"`, "X-Twice: a", "X-Twice: b", "Retry-After: 3", "Mcp-Session-Id: 1",
		"Server: echo", "Content-Location: /jobs/2", `Link: <{origin}/a>; rel="next"`, "X-Digest: /9j=",
	}
)

func generateRequest(d dice) rawRequest {
	r := rawRequest{
		method: d.oneOf("GET", "GET", "POST", "POST", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS", "PROPFIND"),
		header: http.Header{"Authorization": {"Bearer all"}, "User-Agent": {"generated"}},
	}
	for range 1 + d.IntN(4) {
		r.target += "/" + d.oneOf(pathSegments...)
	}
	if r.target == "/" {
		r.target = "/detect/" // GET / goes to the default model
	}
	r.target += d.oneOf(queries...)

	for range d.IntN(5) {
		name, value, _ := strings.Cut(d.oneOf(requestHeaders...), ": ")
		if name != "Cookie" || r.header.Get(name) == "" {
			r.header.Add(name, value)
		}
	}

	switch {
	case r.method == "GET" && d.oneIn(4):
		r.header.Set("Connection", "Upgrade")
		r.header.Set("Upgrade", "websocket")
		r.header.Set("Sec-Websocket-Protocol", d.oneOf("chat", "a, b"))
		return r
	case r.method != "HEAD" && !d.oneIn(4):
		generateBody(d, &r)
	}
	r.http2 = d.oneIn(5) && !strings.HasPrefix(r.target, "//") // net/http cannot send that
	return r
}

func generateBody(d dice, r *rawRequest) {
	filler := strings.Repeat("x", []int{1, 1, 1, 1, 1, 100, 100, 100, 20_000, 300_000}[d.IntN(10)])
	r.body = d.oneOf(`{"input": "`+filler+`"}`, `{"model":"other","stream":true,"stream":"`+filler+`"}`,
		"\xff\x00"+filler, "a=1&b="+filler, formWith("file", filler, "model", "other"), `{"cut": "`+filler)
	if kind := d.oneOf("", "application/json", "text/plain", "application/x-www-form-urlencoded", "audio/wav",
		asForm[1]); kind != "" {
		r.header.Set("Content-Type", kind)
	}
	if d.oneIn(8) {
		r.header.Set("Content-Encoding", "gzip")
		r.body = gzipText(r.body)
	} else if d.oneIn(20) {
		r.header.Set("Content-Encoding", "br")
	}
	if d.oneIn(10) {
		r.header.Set("Expect", "100-continue")
	}
	r.chunked = d.oneIn(3)
	if r.chunked && r.header.Get("Content-Encoding") == "" && d.oneIn(2) {
		r.trailer = http.Header{"X-Checksum": {"abc"}}
	}
}

func generateResponse(d dice, method string) rawResponse {
	res := rawResponse{status: statuses[d.IntN(len(statuses))], header: http.Header{}}
	for range d.IntN(5) {
		name, value, _ := strings.Cut(d.oneOf(responseHeaders...), ": ")
		if name != "Location" || res.header.Get(name) == "" {
			res.header.Add(name, value)
		}
	}

	kind, body, _ := strings.Cut(d.oneOf(
		`application/json {"model": "x", "usage": {"total_tokens": 1}}`,
		"text/event-stream event: a\r\ndata: 1\r\n\r\n: comment\n\ndata: {\"error\": 1}\n\n",
		"text/event-stream data: no empty line",
		"application/x-ndjson {\"a\":1}\n{\"b\":2}",
		"text/html <p>",
		"application/octet-stream "+strings.Repeat("\x00\xff", 20_000),
		" no type", " "), " ")
	res.body = body
	if res.status == http.StatusNoContent || res.status == http.StatusNotModified {
		res.body = ""
		return res
	}
	res.header["Content-Type"] = strings.Fields(kind)
	if method != "HEAD" && d.oneIn(5) {
		res.trailer = http.Header{"X-Result": {"done"}}
	}
	return res
}

// echoServer records each request, and sends the response that the test has chosen.
type echoServer struct {
	mu       sync.Mutex
	response rawResponse
	seen     []seenRequest
}

// seenRequest is what a server knows about a request.
type seenRequest struct {
	// line has the method, the target and the host.
	line string
	// origin and prefix are what a server that trusts its proxy builds URLs from.
	origin  string
	prefix  string
	header  http.Header
	body    string
	trailer http.Header
}

// observation is both ends of one exchange.
type observation struct {
	seen []seenRequest
	got  rawResponse
}

func (e *echoServer) script(response rawResponse) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.response = response
}

func (e *echoServer) exchange(t *testing.T, request rawRequest, address string) observation {
	t.Helper()
	got := request.send(t, address)
	e.mu.Lock()
	defer e.mu.Unlock()
	seen := e.seen
	e.seen = nil
	return observation{seen: seen, got: got}
}

func (e *echoServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/health_generate" {
		return // the gate's own check, after a 500
	}
	seen := observe(r)
	e.mu.Lock()
	e.seen = append(e.seen, seen)
	response := e.response
	e.mu.Unlock()

	if r.Header.Get("Upgrade") != "" && response.status == http.StatusOK {
		conn, buffered, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		line, _ := buffered.ReadString('\n')
		fmt.Fprint(conn, line)
		return
	}

	maps.Copy(w.Header(), response.header.Clone())
	own := strings.NewReplacer("{origin}", seen.origin, "{prefix}", seen.prefix)
	for _, values := range w.Header() {
		for i, value := range values {
			values[i] = own.Replace(value)
		}
	}
	for name := range response.trailer {
		w.Header().Add("Trailer", name)
	}
	w.WriteHeader(response.status)
	_, _ = io.WriteString(w, response.body)
	maps.Copy(w.Header(), response.trailer)
}

func observe(r *http.Request) seenRequest {
	seen := seenRequest{
		line:   r.Method + " " + r.RequestURI + " " + r.Host,
		origin: "http://" + r.Host,
		prefix: r.Header.Get("X-Forwarded-Prefix"),
		header: r.Header.Clone(),
	}
	if fromGate := r.Header.Get("X-Ha-Group") != ""; fromGate {
		seen.origin = r.Header.Get("X-Forwarded-Proto") + "://" + r.Header.Get("X-Forwarded-Host")
	}

	// A compressed body counts by its content.
	content := io.Reader(r.Body)
	if r.Header.Get("Content-Encoding") == "gzip" {
		content, _ = gzip.NewReader(r.Body)
		seen.header.Del("Content-Encoding")
	}
	body, _ := io.ReadAll(content)
	if json.Valid(body) {
		seen.header.Del("Content-Encoding") // it is its own content, whatever that says
	}
	seen.body = string(body)
	seen.trailer = r.Trailer
	return seen
}

// documentedHeaders are those that may differ. A final * matches any ending.
type documentedHeaders []string

// readDocumentedHeaders takes them from the first column of the manual's table.
func readDocumentedHeaders(t *testing.T) (names documentedHeaders) {
	t.Helper()
	page, err := os.ReadFile("../../../docs/reference/proxy.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Differences from a direct connection")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, row := range regexp.MustCompile(`(?m)^\| Headers? ([^|]*)`).FindAllStringSubmatch(section, -1) {
		for _, name := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(row[1], -1) {
			names = append(names, strings.ToLower(name[1]))
		}
	}
	return names
}

// without formats the other headers.
func (names documentedHeaders) without(header http.Header) string {
	others := http.Header{}
	for name, values := range header {
		documented := slices.ContainsFunc(names, func(pattern string) bool {
			prefix, wildcard := strings.CutSuffix(pattern, "*")
			return strings.EqualFold(name, pattern) || (wildcard && strings.HasPrefix(strings.ToLower(name), prefix))
		})
		if !documented {
			others[name] = values
		}
	}
	return fmt.Sprintf("%q", others)
}

// compare returns the differences that the manual does not allow.
func (names documentedHeaders) compare(direct, gated observation, base string, stateless bool) (differences []string) {
	same := func(what string, want, got any) {
		if fmt.Sprint(want) != fmt.Sprint(got) {
			differences = append(
				differences,
				fmt.Sprintf("%s is %.500q, want %.500q", what, fmt.Sprint(got), fmt.Sprint(want)),
			)
		}
	}

	triedElsewhere := []int{http.StatusInternalServerError, http.StatusNotFound, http.StatusTooManyRequests}
	mayRepeat := stateless && slices.Contains(triedElsewhere, direct.got.status)
	if !mayRepeat || len(gated.seen) == 0 {
		same("the number of requests at the server", len(direct.seen), len(gated.seen))
	}
	for _, got := range gated.seen {
		want := direct.seen[0]
		if strings.Contains(want.line, " //") {
			want.line = strings.NewReplacer("é", "%C3%A9", "|", "%7C").Replace(want.line)
		}
		same("the request line", want.line, got.line)
		same("the server's own URL", want.origin+base, got.origin+got.prefix)
		same("the request's header", names.without(want.header), names.without(got.header))
		same("the request's body", want.body, got.body)
		same("the request's trailer", want.trailer, got.trailer)
	}

	// The server's own URLs begin with the base URL.
	want, got := direct.got, gated.got
	withBase := strings.NewReplacer(
		`"/jobs`, `"`+base+"/jobs",
		publicHost, publicHost+base,
		"path=/ui", "path="+base+"/ui",
	)
	same("the status", want.status, got.status)
	same("the response's header", withBase.Replace(names.without(want.header)), names.without(got.header))
	same("the response's body", want.body, got.body)
	same("the response's trailer", want.trailer, got.trailer)
	return differences
}
