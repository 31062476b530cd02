// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/hanode/demo/textserver"
)

// runThroughGate streams the completion as an ordinary HTTP client would: one request to its own
// gate or that of a standby's host, no hastate headers and no retry. It calls on after each token.
func (s *stream) runThroughGate(ctx context.Context, on func(received int)) error {
	primary, err := s.c.primaryHost(ctx)
	if err != nil {
		return err
	}
	entry := s.c.Others(primary)[0]
	gate := "the gate of " + entry.ID
	url := "http://" + entry.Gate
	user := ""
	if s.c.appGateURL != "" {
		// The model server replays a user's response without delay.
		gate = "the gate beside it"
		url = s.c.appGateURL
		user = sessionID
	}
	url += "/v1/chat/completions"
	s.c.timeline.say("an ordinary HTTP client sends one request to %s and never retries:\nPOST %s\n", gate, url)
	// The seed makes the answer repeatable, which --gate-resume same requires.
	body := fmt.Sprintf(
		`{"model":%q,"stream":true,"seed":%d,"max_tokens":%d,"user":%q,"messages":[{"role":"user","content":%q}]}`,
		textserver.ModelName,
		seed, tokens, user, prompt,
	)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	transport := &http.Transport{DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("send the request to the gate: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s responded %s", gate, resp.Status)
	}
	if err := s.readInOrder(resp.Body, on); err != nil {
		return fmt.Errorf("the stream stopped at token %d of %d: %w", len(s.received), tokens, err)
	}
	return nil
}

// readInOrder reads a whole event stream. It fails unless the tokens come in order and the last
// is from another primary than the first.
func (s *stream) readInOrder(body io.Reader, on func(int)) error {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, maxLine)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}
		if data == "[DONE]" {
			if s.firstResume == 0 {
				return errors.New("no token came from the next primary")
			}
			return nil
		}
		token, ok, err := parseChunk(data)
		if err != nil {
			return err
		}
		if !ok {
			continue
		}
		token.at = time.Now()
		if token.index != len(s.received) {
			return fmt.Errorf("the next token has number %d", token.index)
		}
		s.received = append(s.received, token)
		if s.c.streamed.Add(1) > 1 && token.epoch != s.received[token.index-1].epoch {
			s.firstResume = cmp.Or(s.firstResume, token.epoch)
			s.c.timeline.event("the gate continues the same response with token %d", token.index)
		}
		s.c.timeline.token(token.text)
		on(len(s.received))
	}
	return errors.Join(io.ErrUnexpectedEOF, lines.Err())
}
