// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate"
)

const (
	// maxMetrics bounds a page of metrics, in bytes.
	maxMetrics = 8 << 20
	// maxLine bounds a line that is not a comment, in bytes.
	maxLine = 64 << 10
)

// errNoText: a page is not metrics in Prometheus' text format.
var errNoText = errors.New("the response is not in the Prometheus text format")

// series is a metric that is looked for. The samples of all its labels are added up.
type series struct {
	name  string
	sum   float64
	found bool
	// unsuccessful is the part of sum that is labeled as aborted or failed requests.
	unsuccessful float64
	// deferred is the part of sum that is labeled as deferred requests.
	deferred float64
	// engines has the part of each engine, if the labels name one.
	engines map[string]series
}

// readMetrics picks a few metrics out of a page in Prometheus' text format, line by line: pages
// have some MiB, are read several times a second, and nearly all lines are of no interest. A page
// of 2 MiB takes 1 ms and 64 KiB of memory; a parser of all that is on it took hundreds of times as
// much.
func readMetrics(page io.Reader, want []series) error {
	limited := &io.LimitedReader{R: page, N: maxMetrics + 1}
	lines := bufio.NewReaderSize(limited, maxLine)
	for {
		line, err := lines.ReadSlice('\n')
		if limited.N == 0 {
			return &hastate.LimitError{Limit: "page of metrics, in bytes", Maximum: maxMetrics, Actual: maxMetrics + 1}
		}
		if errors.Is(err, bufio.ErrBufferFull) {
			return fmt.Errorf("%w: a line is longer than %d bytes", errNoText, maxLine)
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		// Some llama.cpp builds of November 2025 send the whole page as one JSON string.
		if bytes.HasPrefix(line, []byte(`"# `)) {
			if text := ""; json.Unmarshal(line, &text) == nil {
				return readMetrics(strings.NewReader(text), want)
			}
		}
		if serr := readSample(bytes.TrimSpace(line), want); serr != nil {
			return serr
		}
		if err != nil {
			return nil
		}
	}
}

// readSample adds the value of one line to the series that it belongs to.
func readSample(line []byte, want []series) error {
	if len(line) == 0 || line[0] == '#' {
		return nil
	}
	first := line[0]
	isLetter := (first >= 'A' && first <= 'Z') || (first >= 'a' && first <= 'z')
	if !isLetter && first != '_' && first != ':' {
		return fmt.Errorf("%w: a line begins with %q", errNoText, line[:min(len(line), 20)])
	}
	for i := range want {
		name := want[i].name
		if name == "" || len(line) <= len(name) || string(line[:len(name)]) != name {
			continue
		}
		rest := line[len(name):]
		var labels []byte
		switch rest[0] {
		case '{':
			end := endOfLabels(rest)
			if end < 0 {
				return fmt.Errorf("%w: the labels of %s are not terminated", errNoText, name)
			}
			labels = rest[:end]
			rest = rest[end:]
		case ' ', '\t':
		default: // a longer name
			continue
		}
		value, _, _ := bytes.Cut(bytes.TrimLeft(rest, " \t"), []byte(" ")) // a time may follow
		v, err := strconv.ParseFloat(string(value), 64)
		if err != nil {
			return fmt.Errorf("%w: the value of %s is %q", errNoText, name, value[:min(len(value), 20)])
		}
		if !math.IsNaN(v) {
			want[i].add(labels, v)
			want[i].addToEngine(labels, v)
		}
		return nil
	}
	return nil
}

// add adds one sample.
func (s *series) add(labels []byte, v float64) {
	s.sum += v
	s.found = true
	switch {
	case bytes.Contains(labels, []byte(`finished_reason="error"`)),
		bytes.Contains(labels, []byte(`finished_reason="abort"`)):
		s.unsuccessful += v
	case bytes.Contains(labels, []byte(`reason="deferred"`)):
		s.deferred += v
	}
}

// endOfLabels is where the labels that begin a text end; -1: nowhere. A quoted value may have any
// character, and escaped quotes.
func endOfLabels(text []byte) int {
	quoted := false
	for i := 0; i < len(text); i++ {
		switch {
		case quoted && text[i] == '\\':
			i++
		case text[i] == '"':
			quoted = !quoted
		case !quoted && text[i] == '}':
			return i + 1
		}
	}
	return -1
}

// count is the series' sum as a number of things.
func (s series) count() uint64 {
	switch {
	case !(s.sum > 0): // NaN, too
		return 0
	case s.sum >= math.MaxInt64:
		return math.MaxInt64
	}
	return uint64(s.sum)
}

func (s series) count32() uint32 { return uint32(min(s.count(), math.MaxUint32)) }

// metrics reads the named metrics from a page of the server: that of the configuration, or else
// page. What the server says if it has no such page is returned as an answer.
func (c *client) metrics(ctx context.Context, page string, names ...string) ([]series, *answer, error) {
	if c.cfg.Metrics != "" {
		page = c.cfg.Metrics
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()
	asked := "GET " + page
	resp, err := c.send(ctx, http.MethodGet, page, nil)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", asked, err)
	}
	defer func() { _ = resp.Body.Close() }() // what is left of it is of no interest
	if resp.StatusCode != http.StatusOK {
		body, err := io.ReadAll(io.LimitReader(resp.Body, maxLine))
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", asked, inWords(err))
		}
		return nil, &answer{asked: asked, status: resp.StatusCode, header: resp.Header, body: c.key.redact(body)}, nil
	}
	want := make([]series, len(names))
	for i, name := range names {
		want[i].name = name
	}
	if err := readMetrics(resp.Body, want); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", asked, inWords(err))
	}
	return want, nil, nil
}

// counters are the names of the metrics that a dialect counts its work with.
type counters struct {
	steps   string
	running string
	queued  string
	// reading is a gauge that changes with each part of a long prompt; empty: there is none.
	reading string
	// turnover are counters that together grow whenever a request takes the place of another. They
	// say nothing while the first is 0, as a server with other settings leaves it.
	turnover [2]string
	// tokens are counters whose sum stands in for steps if the server does not have that metric.
	// coarse is set if they grow only when a request ends.
	tokens [2]string
	coarse bool
	// completed grows when a request succeeds. It may be one of turnover.
	completed string
	// waitReasons splits queued by the label "reason"; empty: there is no such metric.
	waitReasons string
	// flag is what the server must be started with to have them.
	flag string
	// late: a metric is on the page from its first change only.
	late bool
}

// progress reads the counters of l's server from its page of metrics.
func (c *client) progress(ctx context.Context, l lacks, page string, m counters) (Progress, error) {
	found, refusal, err := c.metrics(ctx, page,
		m.steps, m.running, m.queued, m.turnover[0], m.turnover[1], m.reading, m.tokens[0], m.tokens[1], m.completed,
		m.waitReasons)
	if err != nil {
		return Progress{}, err
	}
	if refusal != nil {
		return Progress{}, l.noMetrics(refusal, m.flag)
	}
	// The first series of a name gets its samples.
	get := func(name string) series {
		return found[slices.IndexFunc(found, func(s series) bool { return s.name == name })]
	}
	steps := get(m.steps)
	running := get(m.running)
	completed := get(m.completed)
	turnover := get(m.turnover[0]).count()
	p := Progress{
		Steps:     steps.count(),
		Running:   running.count32(),
		Queued:    get(m.queued).count32(),
		Reading:   math.Float64bits(get(m.reading).sum),
		Completed: series{sum: completed.sum - completed.unsuccessful}.count(),
		Parked:    series{sum: get(m.waitReasons).deferred}.count32(),
	}
	if turnover > 0 {
		p.Turnover = turnover + get(m.turnover[1]).count()
	}
	output := get(m.tokens[0])
	input := get(m.tokens[1])
	switch {
	case steps.found:
		p.Engines = enginesOf(steps, get(m.reading), running, get(m.queued), get(m.waitReasons))
	case output.found:
		p.Steps = output.count() + input.count()
		if m.coarse { // a long response looks like a stall, so the longer limit must apply
			p.Turnover = 0
			p.Hidden = true
		}
	case !m.late:
		return Progress{}, l.no("has no metric %s: %s", m.steps, m.flag)
	case turnover > 0: // else a busy engine would look like one that hangs
		return Progress{}, l.no("has completed requests but has no metric %s: use a newer release", m.steps)
	}
	if !running.found && !m.late {
		return Progress{}, l.no("has no metric %s: %s", m.running, m.flag)
	}
	return p, nil
}

// noMetrics is the error for a server that answered otherwise than with its metrics.
func (l lacks) noMetrics(refusal *answer, flag string) error {
	if refusal.missing() {
		return l.no("exposes no metrics: %s (%s)", flag, refusal)
	}
	return refusal.err()
}

// besides is a page on another port of the server's host, for servers that have their metrics
// there. It is known only for a server on its usual port: of several on one host the page could be
// another's.
func (c *client) besides(l lacks, usual, port int) (string, error) {
	if c.cfg.Metrics != "" {
		return c.cfg.Metrics, nil
	}
	u, err := url.Parse(c.base)
	if err != nil || u.Port() != strconv.Itoa(usual) {
		return "", l.no("has its metrics on another port, usually %d: set the metrics URL", port)
	}
	u.Host = net.JoinHostPort(u.Hostname(), strconv.Itoa(port))
	u.Path = "/metrics"
	return u.String(), nil
}
