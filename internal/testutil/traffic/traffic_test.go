// SPDX-License-Identifier: Apache-2.0

//go:build process

package traffic

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

const (
	one  = `data: {"choices":[{"text":"one","finish_reason":null}]}` + "\n\n"
	two  = `data: {"choices":[{"text":" two","finish_reason":null}]}` + "\n\n"
	last = `data: {"choices":[{"text":"","finish_reason":"length"}]}` + "\n\n"
	done = "data: [DONE]\n\n"
	told = `data: {"error":{"message":"the answer broke off"}}` + "\n\n"
)

// broken ends a body as a connection that was reset.
type broken struct{}

func (broken) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

func TestJudge(t *testing.T) {
	stream, short := &Question{Text: "one two", Stream: true}, &Question{Text: "one"}
	for _, c := range []struct {
		name   string
		q      *Question
		status int
		retry  string
		body   string
		broken bool
		want   Outcome
	}{
		{"a whole stream", stream, 200, "", one + two + last + done, false, Whole},
		{"a stream that ends in good order, too early", stream, 200, "", one, false, Cut},
		{"a stream that breaks off", stream, 200, "", one, true, Cut},
		{"a stream that breaks off within an event", stream, 200, "", one + two[:20], true, Cut},
		{"a stream that says why it breaks off", stream, 200, "", one + "\n\n" + told, true, Told},
		{"a stream that says so after half an event", stream, 200, "", one + two[:20] + "\n\n" + told, true, Told},
		{"a token is missing", stream, 200, "", one + last + done, false, Wrong},
		{"a token comes twice", stream, 200, "", one + one + two + last + done, false, Wrong},
		{"tokens in another order", stream, 200, "", two + one + last + done, false, Wrong},
		{"no reason for the end", stream, 200, "", one + two + done, false, Wrong},
		{"more after the end", stream, 200, "", one + two + last + done + one, false, Wrong},
		{"half an event in the middle", stream, 200, "", one + two[:20] + "\n\n" + two + last + done, false, Wrong},
		{
			"a whole answer",
			short,
			200,
			"",
			`{"choices":[{"message":{"content":"one"},"finish_reason":"length"}]}`,
			false,
			Whole,
		},
		{"half an answer", short, 200, "", `{"choices":[{"mess`, true, Cut},
		{"another answer", short, 200, "", `{"choices":[{"text":"two","finish_reason":"length"}]}`, false, Wrong},
		{"refused", short, 503, "1", `{"error":{"message":"nothing was done"}}`, false, Refused},
		{"refused without a time", short, 503, "", `{"error":{"message":"nothing was done"}}`, false, Wrong},
		{"failed", short, 502, "", `{"error":{"message":"it may have had an effect"}}`, false, Failed},
		{"failed without a reason", short, 502, "", "", false, Wrong},
	} {
		res := &http.Response{
			StatusCode: c.status,
			Status:     fmt.Sprint(c.status),
			Header:     http.Header{},
			Body:       io.NopCloser(strings.NewReader(c.body)),
		}
		if c.broken {
			res.Body = io.NopCloser(io.MultiReader(strings.NewReader(c.body), broken{}))
		}
		if c.retry != "" {
			res.Header.Set("Retry-After", c.retry)
		}
		if got, err := judge(c.q, res); got != c.want || (err == nil) != (got == Whole) {
			t.Errorf("%s: %v (%v), want %v", c.name, got, err, c.want)
		}
	}
}

// A client whose own gate was killed is counted apart, and only then.
func TestLoad_GateLost(t *testing.T) {
	reached := make(chan struct{}, 100)
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		reached <- struct{}{}
		<-r.Context().Done()
	}))
	defer silent.Close()
	good := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, one+two+last+done) // the client says if it does not come
	}))
	defer good.Close()
	lost, other := silent.Listener.Addr().String(), good.Listener.Addr().String()
	l := Start(
		t.Context(),
		Config{Gates: []string{lost, other}, Streams: 4, Long: []Question{{Path: "/", Text: "one two", Stream: true}}},
		"first",
	)
	for range 4 {
		<-reached
	}
	silent.CloseClientConnections() // the host lives: this must not happen
	for range 4 {
		<-reached
	}
	l.Lose(lost)
	silent.CloseClientConnections()
	before, _ := l.Answered()
	wait.Until(t, time.Minute, func() error {
		if n, _ := l.Answered(); n < before+10 {
			return errors.New("the clients do not go on")
		}
		return nil
	})
	p := l.Stop()[0]
	if p.Sum(Cut) != 4 || p.Sum(GateLost) != 4 || p.Lost() != 4 || p.Sum(Whole)+8 != p.Total() || len(p.Failures) != 8 {
		t.Errorf("%v", p.Streams)
	}
}

// Short requests keep to their rate also while none is answered, and none is forgotten.
func TestLoad_Rate(t *testing.T) {
	open := make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		<-open
		_, _ = io.WriteString(w, `{"choices":[{"text":"one","finish_reason":"length"}]}`) // as above
	}))
	defer s.Close()
	l := Start(
		t.Context(),
		Config{Gates: []string{s.Listener.Addr().String()}, Rate: 1000, Short: []Question{{Path: "/", Text: "one"}}},
		"held",
	)
	wait.Until(t, time.Minute, func() error {
		if n := len(l.waiting); n < 50 {
			return fmt.Errorf("%d wait", n)
		}
		return nil
	})
	l.Phase("answered")
	close(open)
	phases := l.Stop()
	p := phases[1]
	if p.Sum(Whole) < 50 || p.Total() != p.Sum(Whole) || phases[0].Total() != 0 || int64(p.Total()) != l.ids.Load() {
		t.Errorf("%v %v", phases[0].Short, p.Short)
	}
	if text := Table(phases); !strings.Contains(text, "answered") {
		t.Error(text)
	}
}
