// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
)

const (
	// clientTimeout is an SDK's limit for one try.
	clientTimeout = 30 * time.Minute
	// resubmitAfter is how long an application waits until it repeats a failed job.
	resubmitAfter = 10 * s
	// pollInterval is how often a client asks for the result of a background job.
	pollInterval = 2 * s
	// historyBytes is the size of what the requests of a conversation share.
	historyBytes = 3000
	// longPromptBytes is the size of a large document.
	longPromptBytes = 100_000
)

var (
	errCanceled  = errors.New("the client canceled it")
	errTimedOut  = errors.New("the client timed out")
	errOverLimit = errors.New("status 429")
)

// newTransport is an SDK's HTTP client. It connects to the address that resolve returns.
func (r *run) newTransport(resolve func(string) string) *http.Transport {
	dialer := &net.Dialer{
		Timeout:         5 * s,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * s, Interval: 15 * s, Count: 9},
	}
	t := &http.Transport{
		MaxIdleConnsPerHost: 1000,
		IdleConnTimeout:     5 * s,
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return sockets.Dial(ctx, dialer, resolve(address))
		},
	}
	r.change(func() { r.cleanup = append(r.cleanup, t.CloseIdleConnections) })
	return t
}

func (r *run) runClients(a access) {
	var workers sync.WaitGroup
	defer workers.Wait()
	for _, c := range r.clients {
		jobs, through := make(chan int, len(c.jobs)), a.transport(c.site)
		for _, id := range c.jobs {
			jobs <- id
		}
		close(jobs)
		for range c.concurrency {
			workers.Go(func() {
				r.sleepUntil(c.start)
				for id := range jobs {
					planned := c.start + time.Duration(id-c.jobs[0])*c.interval
					r.sleepUntil(max(r.now(), planned) + r.thinks[id])
					r.change(func() { r.results[id].sent = r.now() })
					result := r.call(through, c, id)
					if result.failed() && !result.rejected && !r.limits[c.key].exactRate {
						r.sleepUntil(r.now() + r.engine.restart + resubmitAfter)
						r.call(through, c, id)
					}
					r.sleepUntil(r.now() + c.pause)
				}
			})
		}
	}
}

// call sends a job until its key's limits admit it, and records the result.
func (r *run) call(through http.RoundTripper, c client, id int) call {
	result := r.try(through, c, id)
	backoff := s
	jitter := rand.New(rand.NewPCG(r.seed, uint64(id)))
	for errors.Is(result.err, errOverLimit) && r.atLimit(id, result.began) {
		// Without an SDK's jitter, all retries would hit or miss the same gap between two requests.
		pause := backoff - time.Duration(jitter.Int64N(int64(backoff/4)))
		r.sleepUntil(r.now() + pause)
		backoff = min(2*backoff, 30*s)
		result = r.try(through, c, id)
	}
	r.change(func() { r.results[id].calls = append(r.results[id].calls, result) })
	r.checkCall(id, result)
	return result
}

// try sends a job once.
func (r *run) try(through http.RoundTripper, c client, id int) call {
	for _, o := range r.sites[c.site].outages {
		if o.kind == asleep && r.now() >= o.at {
			r.sleepUntil(o.at + o.length)
		}
	}
	r.note(id, "is sent")
	result := call{began: r.now()}
	if r.isTwin && r.twinRefuses(id) {
		result.err = errOverLimit
		return result
	}
	r.change(func() {
		r.results[id].pending = true
		r.results[id].delivery = delivery{}
	})
	result.err = r.await(through, c, id, &result)
	r.note(id, "ends: %v", result.err)
	r.change(func() {
		result.delivery = r.results[id].delivery
		r.results[id].pending = false
		r.results[id].lastEnded = r.now()
	})
	return result
}

// await sends a job, and records its output until it ends or its client gives up.
func (r *run) await(through http.RoundTripper, c client, id int, result *call) error {
	j := r.jobs[id]
	ctx, cancel := context.WithCancelCause(r.ctx)
	defer cancel(nil)
	if j.cancelAfter > 0 {
		defer time.AfterFunc(j.cancelAfter, func() { cancel(errCanceled) }).Stop()
	}
	timeout := clientTimeout
	timeoutErr := context.DeadlineExceeded
	if c.idleTimeout > 0 {
		timeout = c.idleTimeout
		timeoutErr = errTimedOut
	}
	idle := time.AfterFunc(timeout, func() { cancel(timeoutErr) })
	defer idle.Stop()

	err := r.send(ctx, through, id, func(text string) {
		idle.Reset(timeout)
		if j.stream && result.text == "" {
			r.note(id, "has its first token")
		}
		result.receive(text, r.now())
	})
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// request returns the HTTP request of a job.
func (r *run) request(id int) (path, contentType, body string) {
	j := r.jobs[id]
	if r.engine.kind == speechServer {
		const part = "--part\r\nContent-Disposition: form-data; name=%s\r\n\r\n%s\r\n"
		body = fmt.Sprintf(part, `"model"`, j.model)
		body += fmt.Sprintf(part, `"file"; filename="a.wav"`, fmt.Sprintf("job %d.", id))
		return speechPath, "multipart/form-data; boundary=part", body + "--part--\r\n"
	}
	if j.background {
		return jobsPath, "application/json", fmt.Sprintf(`{"model":%q,"prompt":"job %d."}`, j.model, id)
	}
	if j.vector {
		return embeddingsPath, "application/json", fmt.Sprintf(`{"model":%q,"input":"job %d."}`, j.model, id)
	}

	var history, document, tools string
	if j.conversation > 0 {
		history = fmt.Sprintf(`{"role":"user","content":"text %d %s"},{"role":"assistant","content":"yes"},`,
			j.conversation, strings.Repeat("x", historyBytes))
	}
	if j.longPrompt {
		document = strings.Repeat("x", longPromptBytes) + " "
	}
	if j.toolCall > 0 {
		tools = `"tools":[{"type":"function","function":{"name":"write","parameters":{"type":"object"}}}],`
	}
	// The text decides which servers a request prefers, so it differs between seeds.
	const format = `[{"role":"system","content":"seed %d"},%s{"role":"user","content":"%sjob %d."}]`
	messages := fmt.Sprintf(format, r.seed, history, document, id)
	body = fmt.Sprintf(`{"model":%q,"stream":%v,"priority":%d,%s`, j.model, j.stream, j.priority, tools)
	if r.engine.responses && j.stream && j.toolCall == 0 {
		return responsesPath, "application/json", body + `"store":false,"input":` + messages + "}"
	}
	return chatPath, "application/json", body + `"messages":` + messages + "}"
}

// textOf returns the model's output in a response, or in an event of a stream.
func textOf(data string) (text string) {
	if strings.Contains(data, `"type":"response.`) {
		return gjson.Get(data, "delta").Str
	}
	for _, path := range []string{"choices.0.delta.content", "choices.0.message.content", "text", "data.0.text"} {
		text += gjson.Get(data, path).Str
	}
	arguments := gjson.Get(data, "choices.0.delta.tool_calls.0.function.arguments").Str
	return text + gjson.Get(arguments, "text").Str
}

// send makes a job's request, and calls receive for each part of its output.
func (r *run) send(ctx context.Context, through http.RoundTripper, id int, receive func(text string)) error {
	if r.jobs[id].background {
		return r.poll(ctx, through, id, receive)
	}
	path, contentType, body := r.request(id)
	return r.exchange(r.newRequest(ctx, id, http.MethodPost, path, contentType, body), through, id, receive)
}

// poll starts a background job, and asks for its result until that is ready.
func (r *run) poll(ctx context.Context, through http.RoundTripper, id int, receive func(text string)) error {
	path, contentType, body := r.request(id)
	method := http.MethodPost
	for {
		var result string
		attempt, cancel := context.WithCancel(ctx)
		req := r.newRequest(attempt, id, method, path, contentType, body)
		err := r.exchange(req, through, id, func(text string) { result = text })
		cancel()
		if err != nil {
			return err
		}
		if result != "" {
			receive(result)
			return nil
		}
		if err := retry.Sleep(ctx, pollInterval); err != nil {
			return err
		}
		method = http.MethodGet
		path = fmt.Sprint(jobsPath, "/", id)
		body = ""
	}
}

func (r *run) newRequest(ctx context.Context, id int, method, path, contentType, body string) *http.Request {
	req, err := http.NewRequestWithContext(ctx, method, "http://localhost"+path, strings.NewReader(body))
	must(err)
	req.Header = http.Header{"Authorization": {"Bearer " + secret(r.clientOf(id).key)}, "Content-Type": {contentType}}
	req.Header.Set(jobHeader, strconv.Itoa(id))
	return req
}

// exchange sends one HTTP request of a job, and calls receive for each part of the output.
func (r *run) exchange(req *http.Request, through http.RoundTripper, id int, receive func(text string)) error {
	res, err := through.RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode == http.StatusOK && r.jobs[id].stream {
		return readStream(res.Body, receive)
	}

	all, err := io.ReadAll(res.Body)
	switch res.StatusCode {
	case http.StatusOK:
		receive(textOf(string(all)))
		return err
	case http.StatusTooManyRequests:
		return fmt.Errorf("%w: %s", errOverLimit, gjson.GetBytes(all, "error.message").Str)
	default:
		return fmt.Errorf("status %d: %s", res.StatusCode, gjson.GetBytes(all, "error.message").Str)
	}
}

func readStream(body io.Reader, receive func(text string)) error {
	lines := bufio.NewScanner(body)
	for lines.Scan() {
		switch data, _ := strings.CutPrefix(lines.Text(), "data: "); {
		case data == "[DONE]" || strings.Contains(data, `"type":"response.completed"`):
			_, _ = io.Copy(io.Discard, body)
			return nil
		case strings.Contains(data, `"error":{`):
			return errors.New(gjson.Get(data, "error.message").Str)
		case strings.HasPrefix(data, "{"):
			if text := textOf(data); text != "" {
				receive(text)
			}
		}
	}
	return io.ErrUnexpectedEOF
}
