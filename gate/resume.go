// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/hastate/hastate/gate/resume"
)

// What became of a stream that has lost its primary.
const (
	resumeDone    = "resumed"
	resumeRefused = "refused"
	resumeFailed  = "failed"
)

// resumeState is what an exchange needs to continue on another server.
type resumeState struct {
	// completion is set if Route.Resume allows sending the request again.
	completion bool
	// losses counts the servers that failed during the stream.
	losses int
	// resend replaces the request body in later attempts, unless it is nil.
	resend []byte
	// refused is why the stream cannot be continued.
	refused string
}

// streamOf looks whether an answer is a stream that others can continue; nil: it is not. The failure is that of an answer
// which cannot continue the stream that has begun.
func (g *Gate) streamOf(x *exchange, res *http.Response) (*resume.Stream, *failure) {
	fits := res.StatusCode == http.StatusOK && eventStream(res)
	switch {
	case x.stream != nil && !fits:
		text := "the next primary responded with status " + strconv.Itoa(res.StatusCode)
		wait := res.StatusCode >= http.StatusInternalServerError || res.StatusCode == http.StatusTooManyRequests
		return nil, &failure{status: http.StatusBadGateway, final: !wait, reason: text}
	case x.stream != nil || !x.completion || !fits:
		return x.stream, nil
	}
	request, ok := x.body.whole(res.Request.ContentLength)
	if !ok {
		x.refused = "the request was not buffered (see kept_body and kept_bytes in gate.limits)"
		return nil, nil
	}
	s, err := resume.New(x.Resume, res.Request.URL.Path, request)
	if err != nil {
		x.refused = err.Error()
	}
	return s, nil
}

// continued is a streamed answer that outlives its primary. Who reads it waits for the next one.
type continued struct {
	g   *Gate
	x   *exchange
	out *http.Request
	// body is the answer of the present server, lost how that has ended.
	body io.ReadCloser
	lost error
	// ready is for the client, end what comes after that.
	ready []byte
	end   error
	// kept is what is counted in the gate's kept.
	kept int64
}

func (g *Gate) continued(x *exchange, out *http.Request, body io.ReadCloser) io.ReadCloser {
	c := &continued{g: g, x: x, out: out, body: body}
	return struct {
		io.Reader
		io.Closer
	}{streamAPI{format: formatOpenAI}.reportErrors(c, x), c}
}

// Read implements io.Reader.
func (c *continued) Read(p []byte) (int, error) {
	for len(c.ready) == 0 {
		if c.end != nil {
			return 0, c.end
		}
		if c.lost != nil {
			c.lost, c.end = nil, c.goOn(c.lost)
			continue
		}
		n, err := c.body.Read(p)
		var wrong error
		c.ready, wrong = c.x.stream.Feed(p[:n])
		switch c.lost = err; {
		case errors.Is(wrong, resume.ErrGivenUp):
			c.lost = wrong
		case wrong != nil:
			c.end = c.failed(wrong)
		}
		c.account()
	}
	n := copy(p, c.ready)
	c.ready = c.ready[n:]
	return n, nil
}

// account counts the text that is kept among the bodies.
func (c *continued) account() {
	now := int64(c.x.stream.Kept()) // less than before if it has become too long: the stream forgets it then
	if more := now - c.kept; more != 0 && c.g.kept.Add(more) > c.g.cfg.Limits.KeptBytes && more > 0 {
		c.x.stream.Forget()
		c.g.kept.Add(-now)
		now = 0
	}
	c.kept = now
}

// goOn has another server continue when one sends nothing more. The error is the end of the answer, io.EOF if it is whole.
func (c *continued) goOn(lost error) error {
	g, x := c.g, c.x
	rest, whole := x.stream.Rest()
	if gone := c.out.Context().Err(); gone != nil {
		return gone
	} else if whole || errors.Is(lost, io.EOF) && x.stream.Whole() {
		c.ready = rest
		return io.EOF
	}
	x.losses++
	fresh := x.stream.Fresh()
	if fresh {
		x.lost = 0
	}
	if x.losses >= maxLosses || !fresh && !x.again() {
		return c.failed(errors.New("too many model servers failed while serving this request: " + lost.Error()))
	}
	body, err := x.stream.Next()
	if err != nil {
		x.refused = err.Error()
		return &failure{reason: x.refused}
	}
	_ = c.body.Close() // it is lost
	from, cut := x.by, x.wasCut()
	x.end()
	x.resend, x.until, x.pause = body, time.Time{}, dying/2
	x.retries++
	if err := g.hold(c.out.Context(), x, x.at, &failure{reason: lost.Error()}); err != nil {
		return c.failed(err)
	}
	res, err := g.reach(x, c.out)
	if err != nil {
		return c.failed(err)
	}
	if !cut {
		from.judge(x.sample, true)
	}
	if c.body = res.Body; x.by.fallback != "" {
		c.ready = []byte(": " + headerFallback + ": " + x.by.fallback + "\n\n") // the headers were sent long ago
	}
	g.metrics.resumes.WithLabelValues(x.label(), resumeDone).Inc()
	return nil
}

// failed is the end of an answer that could have been continued.
func (c *continued) failed(err error) error {
	if c.out.Context().Err() == nil {
		c.g.metrics.resumes.WithLabelValues(c.x.label(), resumeFailed).Inc()
	}
	return &failure{reason: err.Error(), cause: err}
}

// Close implements io.Closer.
func (c *continued) Close() error {
	c.g.kept.Add(-c.kept)
	c.kept = 0
	return c.body.Close()
}
