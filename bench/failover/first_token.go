// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hastate/hastate/bench/system"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/gguf"
)

const (
	// minPromptTokens is long enough for the gate to warm. maxPromptTokens leaves room for an answer in
	// the model's context of 8,192 tokens.
	minPromptTokens, maxPromptTokens = 1000, 6000
	// streamTokens limits the answer that is interrupted, tokensAfterKill is how much more of it is read.
	streamTokens, tokensAfterKill = 2100, 50
	// thinkFactor is the time from the primary's first token to the fault, as a multiple of its prefill.
	// The standby needs about one prefill time to catch up.
	thinkFactor = 1.5
)

// The cases of FirstToken.
const caseSwitchover, caseKilled, caseResumed = "switchover", "server-killed", "resumed-stream"

// Warming is what FirstToken found. Each list has a value for each conversation on the warmed route.
type Warming struct {
	Cases        []Comparison `json:"cases"`
	PromptTokens int          `json:"prompt_tokens"`
	PrefillMs    []float64    `json:"prefill_ms"`
	// PrimaryCPU is the processor time in seconds that the primary's server used for the prompt, and
	// StandbyCPU what both standbys' servers used until the fault.
	PrimaryCPU []float64 `json:"primary_cpu_seconds"`
	StandbyCPU []float64 `json:"standby_cpu_seconds"`
}

// FirstToken measures the time to the next token of a long conversation after the primary changes, with
// warm: true and without. o.Model is llama-server. The prompt is made long enough to take prefill.
// dir is an empty directory.
func FirstToken(ctx context.Context, o Options, dir string, prefill time.Duration) (found Warming, err error) {
	model := filepath.Join(dir, "model.gguf")
	if err := os.WriteFile(model, gguf.Small(1), 0o600); err != nil {
		return found, fmt.Errorf("write the model: %w", err)
	}
	g := gated{
		routes: fmt.Sprintf("[{path: %s, strip_path: true, resume: any, warm: true}, {path: %s, strip_path: true, resume: any}]", withPath, withoutPath),
		instance: func(c *cluster, h *host) []string {
			ip, port, _ := net.SplitHostPort(h.ModelHTTP) // start has joined them
			return []string{
				"--instance-kind", "llamacpp", "--instance-target", "http://" + h.ModelHTTP, "--",
				"sh", "-c", `echo $$ >"$0" && exec "$@"`, c.pidFile(h),
				o.Model[0], "--model", model, "--host", ip, "--port", port, "--metrics", "--threads", "1", "--ctx-size", "8192",
			}
		},
	}
	err = withGates(ctx, o, dir, g, func(c *cluster) (err error) {
		if found.PromptTokens, err = c.calibrate(ctx, prefill); err != nil {
			return err
		}
		for _, name := range []string{caseSwitchover, caseKilled, caseResumed} {
			times := Comparison{Case: name}
			for round := range o.Rounds {
				var took [2]time.Duration
				for i, route := range []string{withPath, withoutPath} {
					if took[i], err = c.converse(ctx, name, route, &found); err != nil {
						return fmt.Errorf("%s on %s, round %d: %w", name, route, round+1, err)
					}
				}
				times.add(o.Progress, took[0], took[1])
			}
			found.Cases = append(found.Cases, times)
		}
		return nil
	})
	return found, err
}

// calibrate returns a number of prompt tokens that take the primary a little more than prefill.
func (c *cluster) calibrate(ctx context.Context, prefill time.Duration) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	primary, err := c.primary(ctx)
	if err != nil {
		return 0, err
	}
	for tokens := minPromptTokens; ; {
		began := time.Now()
		answer, err := c.firstToken(ctx, primary, withoutPath, randomPrompt(tokens), 1)
		if err != nil {
			return 0, err
		}
		took := time.Since(began)
		answer.close()
		fmt.Fprintf(c.o.Progress, "a prompt of %d tokens takes %.0f ms\n", tokens, ms(took))
		if took >= prefill*11/10 {
			return tokens, nil
		} else if tokens == maxPromptTokens {
			return 0, fmt.Errorf("the longest prompt takes only %v: lower -prefill", took)
		}
		tokens = min(maxPromptTokens, int(float64(tokens)*min(1.5, 1.2*prefill.Seconds()/took.Seconds())))
	}
}

// converse starts a new conversation on a route, injects a case's fault, and returns how long the client
// then waits for a token.
func (c *cluster) converse(ctx context.Context, name, route string, found *Warming) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	if err := c.repair(ctx); err != nil {
		return 0, err
	}
	primary, err := c.primary(ctx)
	if err != nil {
		return 0, err
	}
	entry, prompt, limit := c.survivor(primary), randomPrompt(found.PromptTokens), 1
	if name == caseResumed {
		limit = streamTokens
	}
	primaryBefore, standbysBefore, errBefore := c.serverCPU(primary)
	began := time.Now()
	answer, err := c.firstToken(ctx, entry, route, prompt, limit)
	if err != nil {
		return 0, err
	}
	defer answer.close()
	prefill := time.Since(began)
	primaryAfter, _, errAfter := c.serverCPU(primary)
	switch think := time.Duration(thinkFactor * float64(prefill)); {
	case name == caseResumed:
		for until := time.Now().Add(think); err == nil && time.Now().Before(until); {
			err = answer.next()
		}
	case route == withPath: // on the other route nothing happens meanwhile
		err = retry.Sleep(ctx, think)
	}
	_, standbysAfter, errStandbys := c.serverCPU(primary)
	if err = errors.Join(err, errBefore, errAfter, errStandbys); err != nil {
		return 0, err
	}
	if route == withPath {
		found.PrefillMs = append(found.PrefillMs, ms(prefill))
		found.PrimaryCPU = append(found.PrimaryCPU, (primaryAfter - primaryBefore).Seconds())
		found.StandbyCPU = append(found.StandbyCPU, (standbysAfter - standbysBefore).Seconds())
	}

	began = time.Now()
	if name == caseSwitchover {
		err = switchover(ctx, c)
	} else {
		err = c.killServer(primary)
		// The node takes repeated kills for a crash loop, and would wait minutes to restart the server.
		defer func() { _ = primary.Node.Signal(syscall.SIGUSR1) }() // the next repair notices a lost node
	}
	if err != nil {
		return 0, err
	} else if name == caseResumed {
		return answer.longestPause(tokensAfterKill)
	}
	next, err := c.firstToken(ctx, entry, route, prompt+" "+randomPrompt(10), 1)
	if err != nil {
		return 0, err
	}
	defer next.close()
	return time.Since(began), nil
}

// randomPrompt returns syllables that are one token each. Two prompts share no prefix worth caching.
func randomPrompt(tokens int) string {
	syllables, words := strings.Fields("ka lo mi ne su ta be do fu ri"), make([]string, tokens)
	for i := range words {
		words[i] = syllables[rand.N(len(syllables))] //nolint:gosec // not a secret
	}
	return strings.Join(words, " ")
}

func (c *cluster) pidFile(h *host) string { return filepath.Join(c.dir, h.ID+".pid") }

// serverPID returns the process ID of the llama-server that a host's node has started.
func (c *cluster) serverPID(h *host) (int, error) {
	text, err := os.ReadFile(c.pidFile(h))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

func (c *cluster) killServer(h *host) error {
	pid, err := c.serverPID(h)
	if err != nil {
		return err
	}
	return syscall.Kill(pid, syscall.SIGKILL)
}

// serverCPU returns the processor time used so far by the primary's server, and by the others together.
func (c *cluster) serverCPU(primary *host) (own, others time.Duration, err error) {
	for _, h := range c.Hosts {
		pid, err := c.serverPID(h)
		if err != nil {
			return 0, 0, err
		}
		used, err := system.CPUOf(pid)
		if err != nil {
			return 0, 0, err
		}
		if h == primary {
			own = used
		} else {
			others += used
		}
	}
	return own, others, nil
}

// tokenStream is a streamed completion.
type tokenStream struct {
	lines *bufio.Scanner
	close func()
}

// firstToken starts a completion and reads its first token.
func (c *cluster) firstToken(ctx context.Context, h *host, route, prompt string, limit int) (*tokenStream, error) {
	res, err := c.complete(ctx, h, route, fmt.Sprintf(`{"prompt":%q,"max_tokens":%d,"temperature":0,"stream":true}`, prompt, limit))
	if err != nil {
		return nil, err
	}
	s := &tokenStream{lines: bufio.NewScanner(res.Body), close: func() { _ = res.Body.Close() }}
	if err := s.next(); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// next waits for the next token.
func (s *tokenStream) next() error {
	for s.lines.Scan() {
		data, ok := strings.CutPrefix(s.lines.Text(), "data: ")
		if !ok {
			continue
		}
		var chunk struct{ Choices []struct{ Text string } }
		if err := json.Unmarshal([]byte(data), &chunk); err != nil || len(chunk.Choices) == 0 {
			return fmt.Errorf("the stream has %q in place of a token", data)
		}
		if chunk.Choices[0].Text != "" {
			return nil
		}
	}
	return errors.Join(errors.New("the stream ended early"), s.lines.Err())
}

// longestPause reads more tokens and returns the longest wait for one.
func (s *tokenStream) longestPause(tokens int) (longest time.Duration, err error) {
	for range tokens {
		began := time.Now()
		if err := s.next(); err != nil {
			return 0, err
		}
		longest = max(longest, time.Since(began))
	}
	return longest, nil
}
