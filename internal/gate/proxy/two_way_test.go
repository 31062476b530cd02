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

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// echoParts responds at once, and sends back each part of the body as it arrives.
func echoParts(_, _ string, w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	_ = control.EnableFullDuplex()
	w.Header().Set("Content-Type", "application/octet-stream")
	_ = control.Flush()
	part := make([]byte, 1<<10)
	for {
		n, err := r.Body.Read(part)
		_, _ = w.Write(part[:n])
		_ = control.Flush()
		if err != nil {
			return
		}
	}
}

// talker is a client that sends a body in parts.
type talker struct {
	*gatetest.Visitor
	t       *testing.T
	chunked bool
}

// beginPost sends the head of a request whose body has a length, or chunks if that is -1. headers are
// whole lines.
func (f *fleet) beginPost(path, key string, length int, headers ...string) *talker {
	framing := fmt.Sprint("Content-Length: ", length)
	if length < 0 {
		framing = "Transfer-Encoding: chunked"
	}
	lines := append(
		[]string{"POST " + path + " HTTP/1.1", "Host: h", "Authorization: Bearer " + key, framing},
		headers...)
	client := &talker{Visitor: gatetest.Visit(f.t, f.entry), t: f.t, chunked: length < 0}
	client.Send(strings.Join(lines, "\r\n") + "\r\n\r\n")
	return client
}

// say sends a part of the body. An empty one ends it.
func (c *talker) say(part string) {
	if c.chunked {
		part = fmt.Sprintf("%x\r\n%s\r\n", len(part), part)
	}
	_, _ = io.WriteString(c.Conn, part) // the gate may have refused the request
}

// response returns the final response, once its headers have arrived.
func (c *talker) response() *http.Response {
	c.t.Helper()
	for {
		res, err := http.ReadResponse(c.Reader, nil)
		if err != nil {
			c.t.Fatal(err)
		}
		if res.StatusCode >= http.StatusOK {
			c.t.Cleanup(func() { _ = res.Body.Close() })
			return res
		}
	}
}

// result returns the status and the body of the response.
func (c *talker) result() string {
	c.t.Helper()
	res := c.response()
	body, _ := io.ReadAll(res.Body)
	return fmt.Sprint(res.StatusCode, " ", string(body))
}

// postSlowly sends a body with a long pause before each part and before its end, and returns the result.
func (f *fleet) postSlowly(path, key string, chunked bool, parts []string, headers ...string) string {
	length := len(strings.Join(parts, ""))
	if chunked {
		length = -1
	}
	client := f.beginPost(path, key, length, headers...)
	for _, part := range append(slices.Clone(parts), "") {
		wait.Elapse(2 * time.Second)
		client.say(part)
	}
	return client.result()
}

// converse sends a part three times, and expects each back before the next. With headersFirst, it
// sends nothing before the response has begun.
func (c *talker) converse(part string, headersFirst bool) {
	c.t.Helper()
	var res *http.Response
	if headersFirst {
		res = c.response()
	}
	for range 3 {
		c.say(part)
		if res == nil {
			res = c.response()
		}
		got := make([]byte, len(part))
		if _, err := io.ReadFull(res.Body, got); err != nil || string(got) != part {
			c.t.Fatalf("status %d: got %.100q, %v; want %.100q", res.StatusCode, got, err, part)
		}
	}
	c.say("")
	if rest, err := io.ReadAll(res.Body); err != nil || len(rest) > 0 {
		c.t.Errorf("after the end: got %q, %v", rest, err)
	}
}

func TestTwoWay_OnEveryKindOfPath(t *testing.T) {
	paths := []struct {
		path string
		// byModel is set if the body may choose the group, so that the gate needs its start.
		byModel bool
	}{
		{path: "/churn"},           // stateless
		{path: "/m/fraud/predict"}, // stateless, and the path of a known API
		{path: "/jobs"},            // goes to the primary
		{path: "/predict", byModel: true},
		{path: "/open", byModel: true},
	}
	eachEntry(t, echoParts, func(f *fleet) {
		for _, c := range paths {
			for _, part := range []string{"audio", `{"text":"a line"}` + "\n", strings.Repeat("x", 6<<10)} {
				for _, length := range []int{-1, 3 * len(part)} {
					f.t.Logf("%s: %.20q, length %d", c.path, part, length)
					f.beginPost(c.path, "all", length).converse(part, !c.byModel)
					f.beginPost(c.path, "all", length, "Expect: 100-continue").converse(part, false)
				}
			}
		}
	})
}

func TestTwoWay_ClientThatNeverPauses(t *testing.T) {
	eachEntry(t, echoParts, func(f *fleet) {
		client := f.beginPost("/churn", "all", -1)
		for range 50 {
			client.say("audio")
			wait.Elapse(20 * time.Millisecond)
		}
		if len(f.takeSeen()) != 1 {
			f.t.Error("no server has the stream after a second")
		}
		client.say("")
		if got, want := client.result(), "200 "+strings.Repeat("audio", 50); got != want {
			f.t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestTwoWay_WaitsForAPrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, echoParts, true)
		f.follow("churn")
		client := f.beginPost("/jobs", "all", 3*len("audio"))
		wait.Elapse(2 * time.Second)
		f.follow()
		client.converse("audio", true)
	})
}

func TestSlowUpload_KeepsItsRetries(t *testing.T) {
	var losses atomic.Int64
	server := func(node, group string, w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.Header.Get("X-HA-Epoch") != "" {
			fmt.Fprint(w, "not balanced")
			return
		}
		if losses.Add(-1) >= 0 {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprint(w, string(body))
	}
	eachEntry(t, server, func(f *fleet) {
		for _, freeDisk := range []int64{1 << 40, 0} {
			f.setFreeDisk(freeDisk)
			for _, parts := range [][]string{{"RIFF", "data"}, {`{"inputs":`, `[1]}`}} {
				for _, chunked := range []bool{false, true} {
					losses.Store(1)
					if got, want := f.postSlowly(
						"/churn",
						"all",
						chunked,
						parts,
					), "200 "+strings.Join(
						parts,
						"",
					); got != want {
						f.t.Errorf("chunked %v, %d bytes free: got %q, want %q", chunked, freeDisk, got, want)
					}
					wait.Elapse(time.Minute)
				}
			}
		}
	})
}

func TestSlowUpload_IsPlacedByItsContent(t *testing.T) {
	server := func(_, group string, w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, group, " epoch=", r.Header.Get("X-HA-Epoch"))
	}
	const asJSON, asMultipart = "Content-Type: application/json", "Content-Type: multipart/form-data; boundary=b"
	form := formWith("file", "x", "model", "churn")
	eachEntry(t, server, func(f *fleet) {
		for _, chunked := range []bool{false, true} {
			for _, c := range []struct {
				header, want string
				parts        []string
			}{
				{asJSON, "200 churn epoch=", []string{`{"inputs":[1],`, `"model":"churn"}`}},
				{"X-No-Type: 1", "200 churn epoch=", []string{" ", `{"inputs":[1],`, `"model":"churn"}`}},
				{asMultipart, "200 churn epoch=", []string{form[:60], form[60:]}},
				{"Content-Type: application/x-www-form-urlencoded", "200 churn epoch=", []string{"a=1&", "model=churn"}},
				{asJSON, "200 churn epoch=7", []string{`{"model":"churn",`, `"bootstrap_room":1}`}},
			} {
				if got := f.postSlowly("/predict", "all", chunked, c.parts, c.header); got != c.want {
					f.t.Errorf("%q, chunked %v: got %q, want %q", c.parts, chunked, got, c.want)
				}
			}
		}
	})
}

func TestSlowUpload_StaysWithinItsKey(t *testing.T) {
	store := new(sharedStore)
	const asMultipart = "Content-Type: multipart/form-data; boundary=b"
	twoModels := formWith("model", "chat", "file", "x", "model", "fraud")
	second := strings.LastIndex(twoModels, "--b\r\n")
	ownServer := func(c *proxy.Config) {
		c.Groups["chat"] = proxy.GroupPaths{
			Stateless: []string{"/v1/audio/transcriptions"},
			Paths:     []string{"/api/show"},
		}
	}
	eachEntry(t, store.serve, func(f *fleet) {
		for _, path := range []string{"/m/chat/v1/audio/transcriptions", "/m/chat/api/show"} {
			for _, chunked := range []bool{false, true} {
				got := f.postSlowly(path, "chat", chunked, []string{`{"model":`, `"chat"}`})
				if used := store.takeUsed(); !slices.Contains(used, "chat") {
					f.t.Errorf("%s: the key's own model got %q", path, got)
				}

				f.postSlowly(path, "chat", chunked, []string{" ", `{"input":1,`, `"model":"fraud"}`})
				f.postSlowly(path, "chat", chunked, []string{`{"model":"chat",`, `"model":"fraud"}`})
				f.postSlowly(path, "chat", chunked, []string{`{"model":"chat",`, `"lora_path":"fraud"}`})
				f.postSlowly(path, "chat", chunked, []string{twoModels[:second], twoModels[second:]}, asMultipart)
				f.postSlowly(path, "chat", chunked, []string{"a=1&", "model=fraud"},
					"Content-Type: application/x-www-form-urlencoded")
				if used := store.takeUsed(); slices.Contains(used, "fraud") {
					f.t.Errorf("%s, chunked %v: the servers have used %v", path, chunked, used)
				}
			}
		}
	}, ownServer)
}

func TestSlowUpload_Ends(t *testing.T) {
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		fmt.Fprint(w, string(body), " ", err, " ", r.Trailer)
	}
	eachEntry(t, server, func(f *fleet) {
		// The trailers arrive while the gate waits, and after that.
		for _, pause := range []time.Duration{0, 500 * time.Millisecond, 2 * time.Second} {
			client := f.beginPost("/churn", "all", -1, "Trailer: Sum, X-HA-Client")
			client.say("audio")
			wait.Elapse(pause)
			client.Send("0\r\nSum: 1\r\nX-HA-Client: admin\r\n\r\n")
			if got, want := client.result(), "200 audio <nil> map[Sum:[1]]"; got != want {
				f.t.Errorf("after %v: got %q, want %q", pause, got, want)
			}
		}

		// A malformed body does not pass for a whole one.
		client := f.beginPost("/churn", "all", -1)
		client.say("audio")
		wait.Elapse(2 * time.Second)
		client.Send("no size\r\n")
		if got := client.result(); !strings.HasPrefix(got, "400 ") {
			f.t.Errorf("after a malformed chunk: got %q, want 400", got)
		}

		// A client that sends no more times out.
		client = f.beginPost("/churn", "all", 100)
		client.say("audio")
		_ = client.Conn.SetDeadline(time.Time{})
		if got := client.result(); !strings.HasPrefix(got, "408 ") {
			f.t.Errorf("after a stall: got %q, want 408", got)
		}
	})
}
