// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// A client gets the same response to a large upload, which is streamed, as to a small
// one. The metrics and the tally agree, and the instance sees the same request.
func TestTransports_Agree(t *testing.T) {
	const head, chunked = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n", "Transfer-Encoding: chunked\r\n\r\n"
	const events = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n" + chunked
	long := strings.Repeat("x", 10_000)
	for name, answer := range map[string]string{
		"short":  head + "Content-Length: 2\r\n\r\nok",
		"empty":  head + "Content-Length: 0\r\n\r\n",
		"failed": "HTTP/1.1 500 Oh\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nno",
		"long":   head + "Content-Length: 10000\r\n\r\n" + long,
		"long and failed": "HTTP/1.1 503 Oh\r\nContent-Type: text/plain\r\nContent-Length: 10000\r\n\r\n" +
			long,
		"no content":              "HTTP/1.1 204 No Content\r\n\r\n",
		"not modified":            "HTTP/1.1 304 Not Modified\r\nEtag: a\r\n\r\n",
		"told to go on unasked":   "HTTP/1.1 100 Continue\r\n\r\n" + head + "Content-Length: 2\r\n\r\nok",
		"chunks":                  head + chunked + "2\r\nok\r\n2\r\nay\r\n0\r\n\r\n",
		"long chunks":             head + chunked + "2710\r\n" + long + "\r\n0\r\n\r\n",
		"a trailer":               head + "Trailer: Sum\r\n" + chunked + "2\r\nok\r\n0\r\nSum: 7\r\n\r\n",
		"until it is closed":      head + "\r\nsome" + gatetest.HangUp,
		"the last one":            head + "Connection: close\r\nContent-Length: 2\r\n\r\nok",
		"the last one, long":      head + "Connection: close\r\nContent-Length: 10000\r\n\r\n" + long,
		"more than was asked for": head + "Content-Length: 2\r\n\r\nok" + gatetest.CannedOK,
		"more after a long one":   head + "Content-Length: 10000\r\n\r\n" + long + gatetest.CannedOK,
		"events":                  events + "9\r\ndata: a\n\n\r\n0\r\n\r\n",
		"events break off":        events + "9\r\ndata: a\n\n\r\n" + gatetest.HangUp,
		"a length breaks off":     head + "Content-Length: 9\r\n\r\nok" + gatetest.HangUp,
		"chunks break off":        head + chunked + "2\r\nok\r\n" + gatetest.HangUp,
		"headers break off":       head + gatetest.HangUp,
		"nothing":                 "" + gatetest.HangUp,
		"another protocol": "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n" +
			gatetest.HangUp,
		"a status that is none": "HTTP/1.1 099 Odd\r\nContent-Length: 0\r\n\r\n" + gatetest.HangUp,
		"HTTP/1.0": "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nok" +
			gatetest.HangUp,
		"headers for one hop": head +
			"Connection: Hop\r\nHop: a\r\nKeep-Alive: 5\r\nX-Ha-Epoch: 9\r\nx_ha_outcome: unknown\r\n" +
			"Content-Length: 2\r\n\r\nok",
		"a date":                   head + "Date: today\r\nContent-Length: 2\r\n\r\nok",
		"a date, and a long one":   head + "Date: today\r\nContent-Length: 10000\r\n\r\n" + long,
		"two lengths":              head + "Content-Length: 2\r\nContent-Length: 3\r\n\r\nok!",
		"a length with a sign":     head + "Content-Length: +2\r\n\r\nok",
		"a length, and chunks":     head + "Content-Length: 2\r\n" + chunked + "1\r\na\r\n0\r\n\r\n",
		"a name with a space":      head + "Content-Length : 2\r\nContent-Length: 3\r\n\r\nok!",
		"a header without a colon": head + "Content-Length: 2\r\nodd\r\n\r\nok",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, beside := range []bool{true, false} {
					usual, plain := oneWay(t, answer, beside, false), oneWay(t, answer, beside, true)
					if usual != plain {
						t.Errorf("beside the instance: %v\n%.2000s\n\nbut with a small body\n%.2000s",
							beside, usual, plain)
					}
				}
			})
		})
	}
}

// timestamps are those of counters.
var timestamps = regexp.MustCompile(` *created_timestamp:\{[^}]*\}`)

// oneWay asks an instance two times over one connection, and tells all that is seen of it.
func oneWay(t *testing.T, answer string, beside, small bool) string {
	t.Helper()
	in := gatetest.NewCanned(t, answer, gatetest.CannedOK)
	n := in.BehindGate(t)
	entry := n
	if !beside {
		entry = n.World.Add("n2", nil)
	}
	content := "x"
	if !small {
		content = strings.Repeat("x", buffer.SmallBody+1)
	}
	var seen strings.Builder
	v := gatetest.Visit(t, entry)
	for _, path := range []string{"/1", "/2"} {
		v.Send(gatetest.RawRequest("POST", path, content))
		res, err := http.ReadResponse(v.Reader, &http.Request{Method: "POST"})
		if err != nil {
			fmt.Fprintln(&seen, err)
			break
		}
		announced := len(res.Trailer)
		body, err := io.ReadAll(res.Body)
		if _, err := http.ParseTime(res.Header.Get("Date")); err == nil {
			res.Header.Set("Date", "now")
		}
		res.Header.Del(protocol.HeaderPublicID)
		fmt.Fprintln(
			&seen, res.StatusCode, res.ContentLength, res.TransferEncoding, res.Close, res.Header, announced,
			res.Trailer, string(body), err,
		)
		if res.Close || err != nil {
			break
		}
	}
	for _, n := range []*gatetest.Node{entry, n} {
		n.Stop()
		figures := n.Figures()
		for _, name := range slices.Sorted(maps.Keys(figures)) {
			if !strings.Contains(figures[name], "histogram:") { // durations differ from run to run
				fmt.Fprintln(&seen, name, timestamps.ReplaceAllString(figures[name], ""))
			}
		}
	}
	fmt.Fprintln(&seen, n.Gate.Tally("default", 7), strings.ReplaceAll(in.Requests(), content, "x"))
	return seen.String()
}

func TestTransports_IgnoreProxyEnvironment(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		proxy := gatetest.NewCanned(t, gatetest.CannedOther)
		t.Setenv("HTTP_PROXY", "http://"+proxy.Address)
		t.Setenv("NO_PROXY", "")
		_, entry := step.Start(t, gatetest.Echo)
		for _, size := range []int{1, buffer.SmallBody + 1} {
			_, text := gatetest.Ask(t, entry, "POST", "/", strings.Repeat("x", size))
			if text != fmt.Sprint("POST / ", size) {
				t.Errorf("got %q; the proxy saw %q", text, proxy.Requests())
			}
		}
	})
}
