// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// DefaultTimeout bounds calls whose context has no deadline.
	DefaultTimeout = 10 * time.Second

	// maxAnswer bounds the body of an answer that is no page of metrics, in bytes.
	maxAnswer = 1 << 20
	// maxHeaders bounds the headers of an answer, in bytes.
	maxHeaders = 64 << 10
	// maxConns bounds the connections to one server: a load may hold one for minutes.
	maxConns = 8
	// idleConn is how long an unused connection is kept.
	idleConn = 30 * time.Second
)

// client speaks HTTP with one server. Connections are used again; redirects are answers.
type client struct {
	cfg Config
	// base is the target without a slash at its end.
	base string
	// host is that of the target: nobody else is given the key.
	host string
	key  *Key
	http *http.Client
	// route is where a canary last passed; nil if none has.
	route atomic.Pointer[workingRoute]

	mu sync.Mutex
	// other is the preset that fits a server that did not answer like its own; known says that
	// this was looked into.
	other string
	known bool
}

func parseURL(text string) (*url.URL, bool) {
	u, err := url.Parse(text)
	return u, err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != ""
}

func newClient(cfg Config) (*client, error) {
	u, ok := parseURL(cfg.Target)
	if !ok {
		return nil, fmt.Errorf("%w: target %q is not a URL like http://127.0.0.1:8000", hastate.ErrInvalid, cfg.Target)
	}
	if _, ok := parseURL(cfg.Metrics); !ok && cfg.Metrics != "" {
		return nil, fmt.Errorf("%w: metrics %q is not a URL like http://127.0.0.1:8002/metrics",
			hastate.ErrInvalid, cfg.Metrics)
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, DefaultTimeout)
	secure, err := TLS(cfg.CAFile, cfg.ServerName, u.Hostname())
	if err != nil {
		return nil, err
	}
	key, err := OpenKey(cfg.KeyFile)
	if err != nil {
		return nil, err
	}
	return &client{cfg: cfg, base: strings.TrimRight(cfg.Target, "/"), host: u.Hostname(), key: key, http: &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DialContext: dialWatched(cfg.Broken), TLSClientConfig: secure,
			MaxConnsPerHost: maxConns, MaxIdleConnsPerHost: 2, IdleConnTimeout: idleConn,
			MaxResponseHeaderBytes: maxHeaders,
			// A small answer must not unpack to a large one.
			DisableCompression: true,
		},
	}}, nil
}

// Close frees the connections.
func (c *client) Close() error {
	c.http.CloseIdleConnections()
	return nil
}

// bound gives a context without a deadline the configured one.
func (c *client) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	return bound(ctx, c.cfg.Timeout)
}

func bound(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return retry.DefaultTimeout(ctx, cmp.Or(timeout, DefaultTimeout))
}

// half leaves half of the time that ctx has for what comes after a question that may stay
// without an answer.
func half(ctx context.Context) (context.Context, context.CancelFunc) {
	end, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Until(end)/2)
}

// answer is what a server said to one request.
type answer struct {
	// asked is the request, such as "GET /health".
	asked  string
	status int
	header http.Header
	body   []byte
}

func (c *client) get(ctx context.Context, path string) (*answer, error) {
	return c.ask(ctx, http.MethodGet, path, nil)
}

func (c *client) post(ctx context.Context, path string, body any) (*answer, error) {
	return c.ask(ctx, http.MethodPost, path, body)
}

// ask sends a request, with body as JSON if there is one, and reads the answer whole. An error says
// that there was none; every status is an answer.
func (c *client) ask(ctx context.Context, method, path string, body any) (*answer, error) {
	asked := method + " " + path
	if u, err := url.Parse(c.base); path == "" && err == nil {
		asked += cmp.Or(u.EscapedPath(), "/") // base is a health URL; what else is in it may be secret
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()
	resp, err := c.send(ctx, method, c.base+path, body)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", asked, err)
	}
	defer func() { _ = resp.Body.Close() }() // it was read as far as it matters
	raw, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer+1))
	if err != nil {
		return nil, fmt.Errorf("%s: read the response: %w", asked, inWords(err))
	}
	if len(raw) > maxAnswer {
		return nil, fmt.Errorf("%s: the response is larger than %d bytes: is this the right server?", asked, maxAnswer)
	}
	if resp.StatusCode >= http.StatusMultipleChoices {
		raw = c.key.redact(raw)
	}
	return &answer{asked: asked, status: resp.StatusCode, header: resp.Header, body: raw}, nil
}

func (c *client) send(ctx context.Context, method, address string, body any) (*http.Response, error) {
	if body == nil {
		return c.sendPayload(ctx, method, address, payload{})
	}
	raw, err := json.Marshal(body)
	if err != nil {
		return nil, fmt.Errorf("encode request: %w", err)
	}
	return c.sendPayload(ctx, method, address, payload{"application/json", raw})
}

func (c *client) sendPayload(ctx context.Context, method, address string, body payload) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, address, bytes.NewReader(body.content))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	if body.contentType != "" {
		req.Header.Set("Content-Type", body.contentType)
	}
	if engine, ok := ctx.Value(engineKey{}).(string); ok {
		req.Header.Set("X-Data-Parallel-Rank", engine)
	}
	if key := c.key.Header(); key != "" && req.URL.Hostname() == c.host {
		req.Header.Set(c.key.HeaderName(), key)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, inWords(err)
	}
	return resp, nil
}

// ok says that the server agreed.
func (a *answer) ok() bool { return a.status >= 200 && a.status < 300 }

// locked says that the server wants a key, or another one.
func (a *answer) locked() bool {
	return a.status == http.StatusUnauthorized || a.status == http.StatusForbidden
}

// missing says that the server does not know the request.
func (a *answer) missing() bool {
	return a.status == http.StatusNotFound ||
		a.status == http.StatusMethodNotAllowed ||
		a.status == http.StatusNotImplemented
}

// read decodes the JSON of an answer.
func (a *answer) read(into any) error {
	if err := json.Unmarshal(a.body, into); err != nil {
		return fmt.Errorf("%s: the response is not the expected JSON: %w", a.asked, err)
	}
	return nil
}

// asksForKey is what to do about an answer without a key, or with a wrong one.
const asksForKey = " (API key missing or rejected: check api_key_file)"

// String is the evidence for people: "GET /health: 503 Loading model".
func (a *answer) String() string {
	text := fmt.Sprintf("%s: %d", a.asked, a.status)
	said := cmp.Or(a.said(), http.StatusText(a.status))
	switch {
	case a.status >= 300 && a.status < 400:
		said = fmt.Sprintf("redirect to %q not followed: use the final address", a.header.Get("Location"))
	case a.locked():
		said += asksForKey
	}
	return text + " " + short(said)
}

// err is an answer that was not agreement.
func (a *answer) err() error {
	if a.locked() {
		return fmt.Errorf("%w: %w: %s", hastate.ErrPrecondition, ErrKey, a)
	}
	return fmt.Errorf("%w: %s", hastate.ErrPrecondition, a)
}

// said is what the server gives as the reason, in any of the forms that are in use.
func (a *answer) said() string {
	var fields struct {
		Error   json.RawMessage `json:"error"`
		Message string          `json:"message"`
		Detail  json.RawMessage `json:"detail"`
	}
	if json.Unmarshal(a.body, &fields) != nil {
		if strings.HasPrefix(a.header.Get("Content-Type"), "text/plain") {
			return strings.TrimPrefix(string(a.body), strconv.Itoa(a.status)+" ") // many begin with it
		}
		return ""
	}
	var text string
	var nested struct{ Message string }
	switch {
	case json.Unmarshal(fields.Error, &text) == nil:
		return text
	case json.Unmarshal(fields.Error, &nested) == nil && nested.Message != "":
		return nested.Message
	case json.Unmarshal(fields.Detail, &text) == nil:
		return text
	}
	return fields.Message
}

// short is one line of at most 200 bytes of what a server said.
func short(s string) string {
	const most = 200
	s = strings.ToValidUTF8(strings.Join(strings.Fields(s), " "), "")
	if len(s) > most {
		s = strings.ToValidUTF8(s[:most], "") + "..."
	}
	return s
}

// lost is the Probe of a server that gave no answer.
func lost(err error) Probe {
	if errors.Is(err, errRefused) {
		return Probe{Reach: Refused, Reason: short(err.Error())}
	}
	// net/http has no exported error for a connection that closes before the request is written.
	hungUp := errors.Is(err, io.EOF) ||
		errors.Is(err, syscall.ECONNRESET) ||
		errors.Is(err, syscall.EPIPE) ||
		strings.Contains(err.Error(), "server closed idle connection")
	return Probe{Reach: Silent, Reason: short(err.Error()), hungUp: hungUp}
}

// seen is the Probe of a server that answered.
func seen(state pb.InstanceState, models []*pb.ModelRef, format string, args ...any) Probe {
	return Probe{Reach: Answered, State: state, Models: models, Reason: short(fmt.Sprintf(format, args...))}
}

// strange is the Probe of a server that answered a question as its preset does not know it: with
// a server error it says itself that it has failed, anything else makes no sense and is often
// another server.
func (c *client) strange(ctx context.Context, preset string, a *answer) Probe {
	if a.status >= 500 {
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s", a)
	}
	if a.locked() {
		return Probe{Reach: Silent, Reason: short(a.String()), NeedsKey: true} // it may be the right one
	}
	reason := fmt.Sprintf("%s, which is not what preset %s expects", a, preset)
	if other := c.answersLike(ctx); other != "" && other != preset {
		reason = fmt.Sprintf("the server responds like preset %s, not %s: change the preset or the address (%s)",
			other, preset, a)
	}
	return Probe{Reach: Silent, Reason: short(reason)}
}

// answersLike says which preset fits the server; empty: none that is known. The server is asked
// once.
func (c *client) answersLike(ctx context.Context) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.known {
		other, _, err := c.recognise(ctx)
		if err != nil {
			return ""
		}
		c.other = other
		c.known = true
	}
	return c.other
}
