// SPDX-License-Identifier: Apache-2.0

package child

import (
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/input"
)

const (
	// tailBytes is how much output is searched for the cause of a crash. Python tracebacks are
	// long.
	tailBytes = 64 << 10
	// tailLines is how many lines a Startup has, each of at most maxTailLine bytes.
	tailLines, maxTailLine = 15, 400
	// maxCause leaves room for the rest of an instance's reason.
	maxCause = 160
)

// ReasonWorker is the Detail of a worker.
const ReasonWorker = "its head starts it"

// Startup says how far the server has started. Different releases exchange it as JSON.
type Startup struct {
	// Up is set once the running server has answered that it runs, and for a stopped cold standby.
	Up bool
	// Detail is the last health check's result.
	Detail string
	// Failure is why the server last exited by itself, unless it has come up since.
	Failure string
	// Output has the last lines of the run that failed, or else of the current one.
	Output []string
	// Blocked says which other host a server across hosts has been waiting for, or is empty.
	Blocked string `json:",omitempty"`
}

// Startup reports on the start of the server.
func (c *Child) Startup() Startup {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.startup
	s.Up = c.state.Phase == Running && c.upLife == c.state.Life ||
		c.state.Suspended && c.state.Phase == Gone && s.Failure == ""
	if c.IsWorker() { // its head judges the start
		return Startup{Up: true, Detail: ReasonWorker}
	}
	if since := c.head.waitingSince; !since.IsZero() && time.Since(since) > workerPatience && c.missesWorker() {
		s.Blocked = c.workerObstacle()
	}
	if s.Failure == "" {
		s.Output = lastLines(c.tail.lines())
	}
	return s
}

// noteHealth records the result of a health check on a life.
func (c *Child) noteHealth(life uint64, up bool, detail string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.startup.Detail = detail
	if up {
		c.upLife = life
		c.startup.Failure = ""
	}
	if up && life == c.state.Life && c.state.Phase == Running {
		if !c.downSince.IsZero() && !c.began.IsZero() {
			c.lastStart = time.Since(c.began)
		}
		c.downSince = time.Time{}
		c.startFailed = false
		c.endTurn()
	}
}

// Restart says for how long the server has not been up, and how long its last start took. hopeful
// is set while a start is in progress or due, and none has failed.
func (a *attached) Restart() (down, lastStart time.Duration, hopeful bool) {
	c := a.child
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.downSince.IsZero() {
		return 0, c.lastStart, false
	}
	return time.Since(c.downSince), c.lastStart, !c.startFailed &&
		c.cfg.Check.Failure() == "" &&
		!c.leaving &&
		!c.missesWorker() &&
		!c.state.Suspended &&
		c.state.Phase != Failed
}

// lastStartSucceeded reports whether the server has been up, and no start has failed since.
func (c *Child) lastStartSucceeded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.upLife != 0 && !c.startFailed
}

// Starting reports whether the server's process runs, and is not up yet.
func (a *attached) Starting() bool {
	c := a.child
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state.Phase == Running && c.upLife != c.state.Life
}

// noteCrash records an exit that was not ordered. If the server never came up, it adds the cause
// from its output to the reason, which status shows. Later output may have clients' prompts, and is
// only searched for an exception.
func (c *Child) noteCrash(how *EndedError) {
	c.mu.Lock()
	defer c.mu.Unlock()
	lines := c.tail.lines()
	cause := exceptionIn(lines)
	c.startFailed = c.upLife != c.state.Life
	if cause == "" && c.startFailed {
		cause = errorIn(lastLines(lines))
	}
	// A rank of SGLang kills itself after an error.
	if cause != "" && (how.Code != 128+int(syscall.SIGKILL) || c.isHead() && !c.state.condemned) {
		how.Reason += " (" + input.Clean(cause, maxCause) + ")"
	}
	if worker := c.firstExit(); worker != nil {
		how.Reason = worker.String() + ": " + worker.state.GetExit()
		lines = worker.state.GetOutput()
	} else if c.isHead() && !c.state.condemned {
		how.Reason = "rank 0: " + how.Reason
	}
	c.history.Crashed(how.Reason, !c.startFailed)
	if !c.state.adopted { // otherwise it says nothing about this process's configuration
		c.startup.Failure = how.Reason
		c.startup.Output = lastLines(lines)
	}
}

var (
	exception = regexp.MustCompile(`\b[\w.]+(?:Error|Exception): .*`)
	errorWord = regexp.MustCompile(`(?i)\b(?:error|failed|fatal|cannot|unable)\b`)
)

// exceptionIn returns the Python exception that ended the output. vLLM's last one only refers to an
// earlier one.
func exceptionIn(lines []string) string {
	if !slices.ContainsFunc(lastLines(lines), exception.MatchString) {
		return ""
	}
	for _, line := range slices.Backward(lines) {
		if text := exception.FindString(line); text != "" && !strings.Contains(text, "root cause above") {
			return text
		}
	}
	return ""
}

// errorIn returns the first line that reports an error, since the others follow from it, or else
// the last line.
func errorIn(lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	if i := slices.IndexFunc(lines, errorWord.MatchString); i >= 0 {
		return lines[i]
	}
	return lines[len(lines)-1]
}

func lastLines(lines []string) []string { return lines[max(0, len(lines)-tailLines):] }

// tail keeps the end of the server's output.
type tail struct {
	mu  sync.Mutex
	buf []byte
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = append(t.buf, p...)
	if len(t.buf) > 2*tailBytes {
		t.buf = t.buf[:copy(t.buf, t.buf[len(t.buf)-tailBytes:])]
	}
	return len(p), nil
}

func (t *tail) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = nil
}

var terminalColor = regexp.MustCompile(`\x1b\[[0-9;]*[A-Za-z]`)

// lines returns the lines that are not blank, without control characters. Each update of a progress
// bar is a line.
func (t *tail) lines() (lines []string) {
	t.mu.Lock()
	text := string(t.buf)
	t.mu.Unlock()
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '\n' || r == '\r' }) {
		line = strings.TrimRight(input.Clean(terminalColor.ReplaceAllString(line, ""), maxTailLine), " ")
		if line != "" && !isProbeLog([]byte(line)) {
			lines = append(lines, line)
		}
	}
	return lines
}
