// SPDX-License-Identifier: Apache-2.0

package child

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"time"
)

const (
	// maxLine is where a line without an end is cut.
	maxLine = 64 << 10
	// maxRate is how many bytes a second are passed on: a server that floods its output must not
	// take the processor from the node. It waits then, a moment at a time.
	maxRate = 8 << 20
	// lineCost is what a line costs besides its bytes, in bytes: one that is empty takes as many
	// calls as a long one.
	lineCost = 128
	// maxAhead is by how much the rate may be exceeded for a moment.
	maxAhead = 50 * time.Millisecond
	// keptFiles is how many full files are kept besides the one that is written.
	keptFiles = 3
)

// lines writes whole lines, each with a prefix and in one Write.
type lines struct {
	to     io.Writer
	prefix string
	buf    []byte
	// free is when all that was written is within the rate.
	free time.Time
}

// Lines returns a writer that puts a prefix before each line and writes it with one call. It drops
// the log lines of successful health checks. It is for Config.Output: it has one writer at a time.
func Lines(to io.Writer, prefix string) io.Writer { return &lines{to: to, prefix: prefix} }

func (l *lines) Write(p []byte) (int, error) {
	l.pace(len(p) + lineCost*bytes.Count(p, []byte{'\n'}))
	rest := p
	for len(rest) > 0 {
		part, whole := rest, false
		if i := bytes.IndexByte(rest, '\n'); i >= 0 {
			part = rest[:i]
			whole = true
		}
		part = part[:min(len(part), maxLine-len(l.buf))]
		l.buf = append(l.buf, part...)
		rest = rest[len(part):]
		switch {
		case whole && len(rest) > 0 && rest[0] == '\n':
			rest = rest[1:]
		case len(l.buf) < maxLine:
			continue
		}
		if err := l.flush(); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// flush writes the line that was begun.
func (l *lines) flush() error {
	if isProbeLog(l.buf) {
		l.buf = l.buf[:0]
		return nil
	}
	line := append(append([]byte(l.prefix), l.buf...), '\n')
	l.buf = l.buf[:0]
	_, err := l.to.Write(line)
	return err
}

// probeLog matches what uvicorn (vLLM, SGLang), Ollama and llama.cpp log for a successful GET from
// this host.
var probeLog = regexp.MustCompile(`127\.0\.0\.1:\d+ - "GET /\S* HTTP/1\.1" 200|\| 200 \|.*127\.0\.0\.1 \| GET +"/|` +
	`request: GET /\S* 127\.0\.0\.1 200$`)

// noHealthRouteLog matches the access log of a program without the default health route, which
// passes its check with a 404. Status reports the missing route. Flask colors the request.
var noHealthRouteLog = regexp.MustCompile(`127\.0\.0\.1\b.*GET /health HTTP/1\.1\S*" 404\b|` +
	`\| 404 \|.*127\.0\.0\.1 \| GET +"/health"`)

// canaryLog matches what llama.cpp logs for a metrics request, and for a canary: a prompt of one
// token, or two with BOS. A few of these lines have no content, and are the same for any request.
var canaryLog = regexp.MustCompile(`(?:all slots are idle|n_past was set to [01]|task\.n_tokens(?:\(\))? = [12]\)?|` +
	`sim_best = 1\.000 .*f_keep = 1\.000|\| sampler chain: .*|\| processing task(?:, is_child = 0)?|print_timing: ` +
	`id +\d+ \| task \d+ \| ?|` +
	`n_tokens = 0, memory_seq_rm \[0, end\)|n_tokens = [12], (?:batch\.n_tokens = [12](?:, ` +
	`progress = 1\.0+)?|truncated = 0)|` +
	`prompt eval time = .* / +1 tokens .*| eval time = +0\.00 ms / +1 tokens .*|total time = .* / +2 tokens|request: ` +
	`POST /v1/completions 127\.0\.0\.1 200)$`)

// isProbeLog reports whether a line only records a health check. Those come several times a second.
func isProbeLog(line []byte) bool {
	has := func(text string) bool { return bytes.Contains(line, []byte(text)) }
	return has("GET ") && (probeLog.Match(line) || noHealthRouteLog.Match(line)) ||
		(has("slot") || has(" time = ") || has("log_server_r")) && canaryLog.Match(line)
}

// pace waits if too much was written.
func (l *lines) pace(n int) {
	now := time.Now()
	if l.free.Before(now) {
		l.free = now
	}
	l.free = l.free.Add(time.Duration(n) * time.Second / maxRate)
	if ahead := l.free.Sub(now); ahead > maxAhead {
		<-time.After(ahead)
	}
}

// Rotated is a file that is put aside when it is full: NAME, NAME.1 (the newest of the full
// ones), up to NAME.3. It has one writer at a time.
type Rotated struct {
	path  string
	limit int64
	file  *os.File
	size  int64
}

// OpenRotated opens a file that may have limit bytes, and goes on at its end.
func OpenRotated(path string, limit int64) (*Rotated, error) {
	r := &Rotated{path: path, limit: limit}
	if err := r.open(); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *Rotated) open() error {
	//nolint:gosec // the operator's log collector may be of the group
	file, err := os.OpenFile(r.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o640)
	if err != nil {
		return fmt.Errorf("open the output of the model server: %w", err)
	}
	info, err := file.Stat()
	if err != nil {
		return errors.Join(fmt.Errorf("open the output of the model server: %w", err), file.Close())
	}
	r.file = file
	r.size = info.Size()
	return nil
}

// Write implements io.Writer. A file that cannot be put aside grows on.
func (r *Rotated) Write(p []byte) (int, error) {
	if r.size > 0 && r.size+int64(len(p)) > r.limit {
		for i := keptFiles - 1; i > 0; i-- {
			_ = os.Rename(fmt.Sprintf("%s.%d", r.path, i), fmt.Sprintf("%s.%d", r.path, i+1)) // there may be none
		}
		_ = os.Rename(r.path, r.path+".1")
		old := r.file
		if err := r.open(); err == nil {
			_ = old.Close()
		}
	}
	n, err := r.file.Write(p)
	r.size += int64(n)
	return n, err
}

// Close closes the file.
func (r *Rotated) Close() error { return r.file.Close() }
