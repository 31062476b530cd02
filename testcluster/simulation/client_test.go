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
	"slices"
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
	// longPromptBytes is the size of a prompt that stops an engine.
	longPromptBytes = 100_000
)

func secret(key string) string { return "key-of-" + key + "-0123456789abcdef" }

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
					result := r.call(through, c, id)
					if result.err != nil && !result.spoiled && !r.jobs[id].fatal {
						r.sleepUntil(r.now() + r.engine.restart + resubmitAfter)
						r.call(through, c, id)
					}
					r.sleepUntil(r.now() + c.pause)
				}
			})
		}
	}
}

// call sends a job, and records the result.
func (r *run) call(through http.RoundTripper, c client, id int) call {
	for _, o := range r.sites[c.site].outages {
		if o.kind == asleep && r.now() >= o.at {
			r.sleepUntil(o.at + o.length)
		}
	}
	r.note(id, "is sent")
	result := call{began: r.now()}
	r.change(func() {
		r.results[id].pending = true
		r.results[id].delivery = delivery{}
	})
	result.text, result.err = r.send(through, c.key, id, &result.firstToken)
	result.ended, result.servable = r.now(), r.servable(c, nil)
	r.note(id, "ends: %v", result.err)
	r.change(func() {
		result.delivery = r.results[id].delivery
		r.results[id].pending = false
		r.results[id].calls = append(r.results[id].calls, result)
	})
	return result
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
	if j.vector {
		return embeddingsPath, "application/json", fmt.Sprintf(`{"model":%q,"input":"job %d."}`, j.model, id)
	}

	var history, document, tools string
	if j.conversation > 0 {
		history = fmt.Sprintf(`{"role":"user","content":"text %d %s"},{"role":"assistant","content":"yes"},`,
			j.conversation, strings.Repeat("x", 3000))
	}
	if j.blocks > 0 {
		document = strings.Repeat("x", longPromptBytes) + " "
	}
	if j.toolCall > 0 {
		tools = `"tools":[{"type":"function","function":{"name":"write","parameters":{"type":"object"}}}],`
	}
	messages := fmt.Sprintf(`[%s{"role":"user","content":"%sjob %d."}]`, history, document, id)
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

func (r *run) send(through http.RoundTripper, key string, id int, firstToken *time.Duration) (text string, err error) {
	j := r.jobs[id]
	path, contentType, body := r.request(id)
	ctx, cancel := context.WithTimeout(r.ctx, clientTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://localhost"+path, strings.NewReader(body))
	must(err)
	req.Header = http.Header{"Authorization": {"Bearer " + secret(key)}, "Content-Type": {contentType}}
	res, err := through.RoundTrip(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK || !j.stream {
		all, err := io.ReadAll(res.Body)
		if res.StatusCode != http.StatusOK {
			err = fmt.Errorf("status %d: %s", res.StatusCode, gjson.GetBytes(all, "error.message").Str)
		}
		return textOf(string(all)), err
	}
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		switch data, _ := strings.CutPrefix(lines.Text(), "data: "); {
		case data == "[DONE]" || strings.Contains(data, `"type":"response.completed"`):
			_, _ = io.Copy(io.Discard, res.Body)
			return text, nil
		case strings.Contains(data, `"error":{`):
			return text, errors.New(gjson.Get(data, "error.message").Str)
		case strings.HasPrefix(data, "{"):
			text += textOf(data)
			if text != "" && *firstToken == 0 {
				*firstToken = r.now()
			}
		}
	}
	return text, io.ErrUnexpectedEOF
}

// direct is the twin's access: least connections over all clients, and the two retries of OpenAI's
// SDKs.
type direct struct {
	run *run
	// run.mu guards the fields below.
	connections []int
	withdrawn   []bool
	ties        *rand.Rand
}

func openDirect(r *run) access {
	return &direct{r, make([]int, len(r.engines)), make([]bool, len(r.engines)), rand.New(rand.NewPCG(r.variant, 1))}
}

// hangLimit stands for a liveness probe that never errs.
func (*direct) hangLimit() time.Duration { return 30 * s }

func (*direct) reload(int)     {}
func (*direct) setQuorum(bool) {}

func (d *direct) withdraw(server int) (restore func()) {
	d.run.change(func() { d.withdrawn[server] = true })
	_ = retry.Poll(d.run.ctx, 100*ms, func() (idle bool) {
		d.run.change(func() { idle = d.connections[server] == 0 })
		return idle
	})
	return func() { d.run.change(func() { d.withdrawn[server] = false }) }
}

// choose takes a connection at the least loaded server whose port is open, if there is one.
func (d *direct) choose() (server int) {
	var open []int
	for i, e := range d.run.engines {
		if _, up := e.read(); up {
			open = append(open, i)
		}
	}
	d.run.change(func() {
		if open = slices.DeleteFunc(open, func(i int) bool { return d.withdrawn[i] }); len(open) > 0 {
			d.ties.Shuffle(len(open), func(i, j int) { open[i], open[j] = open[j], open[i] })
			server = slices.MinFunc(open, func(a, b int) int { return d.connections[a] - d.connections[b] })
		}
		d.connections[server]++
	})
	return server
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func (d *direct) transport(site int) http.RoundTripper {
	var addresses []string
	for i, e := range d.run.engines {
		addresses = append(addresses, d.run.route(e.address, d.run.sites[site], i))
	}
	through := d.run.newTransport(func(address string) string { return address })
	return roundTripper(func(req *http.Request) (*http.Response, error) {
		for backoff := 500 * ms; ; backoff *= 2 {
			server, try := d.choose(), req.Clone(req.Context())
			release := func() { d.run.change(func() { d.connections[server]-- }) }
			try.URL.Host = addresses[server]
			try.Body, _ = req.GetBody()
			res, err := through.RoundTrip(try)
			if err == nil {
				context.AfterFunc(req.Context(), release)
				return res, nil
			}
			release()
			if backoff > s || retry.Sleep(req.Context(), backoff) != nil {
				return nil, err
			}
		}
	})
}
