// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// Outcome is how a request ended.
type Outcome int

const (
	// Whole: the right answer, to its last byte.
	Whole Outcome = iota
	// Refused: 503 with Retry-After and a reason. Nothing was done.
	Refused
	// Failed: 502 with a reason. The model server may have begun.
	Failed
	// Told: a stream whose last event is an error.
	Told
	// Cut: it broke off, or was never answered, without a word. No gate may do that.
	Cut
	// Wrong: another answer than the right one, or an error without a reason.
	Wrong
	// GateLost: the client was at a gate whose host was killed meanwhile. Nobody was left to tell
	// it.
	GateLost
	// outcomes is how many there are.
	outcomes
)

var outcomeNames = [outcomes]string{"whole", "refused", "failed", "told", "cut", "wrong", "gate_lost"}

func (o Outcome) String() string { return outcomeNames[o] }

// Question is a request whose right answer is known.
type Question struct {
	// Path and Body are sent by POST.
	Path string
	Body []byte
	// Text is the answer of an undisturbed run.
	Text string
	// Stream: the body asks for server-sent events.
	Stream bool
}

// reply is the part of an answer, or of an event of it, that counts.
type reply struct {
	Choices []struct {
		Text    string `json:"text"`
		Message struct {
			Content string `json:"content"`
		} `json:"message"`
		Delta struct {
			Content string `json:"content"`
		} `json:"delta"`
		Reason string `json:"finish_reason"`
	} `json:"choices"`
	Error *struct {
		Message string `json:"message"`
	} `json:"error"`
}

// text is what an answer says, and whether that is its end.
func (r *reply) text() (string, bool) {
	if len(r.Choices) == 0 {
		return "", false
	}
	c := r.Choices[0]
	return c.Text + c.Message.Content + c.Delta.Content, c.Reason != ""
}

// judge reads an answer to its end and says how it went. The error says what is wrong with it.
func judge(q *Question, res *http.Response) (Outcome, error) {
	if res.StatusCode != http.StatusOK {
		return judgeRefusal(res)
	}
	if q.Stream {
		return judgeStream(q, res.Body)
	}
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return Cut, fmt.Errorf("the answer breaks off after %d bytes: %w", len(body), err)
	}
	var r reply
	if err := json.Unmarshal(body, &r); err != nil {
		return Wrong, fmt.Errorf("the answer is no JSON: %w: %.200s", err, body)
	}
	if got, end := r.text(); !end || got != q.Text {
		return Wrong, fmt.Errorf("the answer is %.200s", body)
	}
	return Whole, nil
}

// judgeRefusal: a client must be able to see whether it may try again, and why there is no answer.
func judgeRefusal(res *http.Response) (Outcome, error) {
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return Cut, fmt.Errorf("%s, and the reason breaks off: %w", res.Status, err)
	}
	var r reply
	said := json.Unmarshal(body, &r) == nil && r.Error != nil && r.Error.Message != ""
	err = fmt.Errorf("%s: %.300s", res.Status, bytes.TrimSpace(body))
	switch {
	case said && res.StatusCode == http.StatusServiceUnavailable && res.Header.Get("Retry-After") != "":
		if strings.Contains(r.Error.Message, "may have had an effect") {
			return Failed, err
		}
		return Refused, err
	case said && res.StatusCode == http.StatusBadGateway:
		return Failed, err
	}
	return Wrong, err
}

// errNoEnd: a stream that ends in good order and is not whole. It would be taken for the whole
// answer.
var errNoEnd = errors.New("the stream ends without [DONE]")

// judgeStream follows a stream event by event: each must go on with the text where the one before
// ended.
func judgeStream(q *Question, body io.Reader) (Outcome, error) {
	lines := bufio.NewScanner(body)
	left, reason, done, told := q.Text, false, false, ""
	var half error
	for lines.Scan() {
		data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data:"))
		data = bytes.TrimSpace(data)
		switch {
		case len(lines.Bytes()) == 0 ||
			told != "" ||
			string(lines.Bytes()) == ": keep-alive" ||
			bytes.HasPrefix(lines.Bytes(), []byte(": X-Ha-Fallback: ")):
			continue
		case half != nil && !bytes.Contains(data, []byte(`"error"`)):
			return Wrong, half
		case !ok:
			return Wrong, fmt.Errorf("line %.200q is no event", lines.Text())
		case done:
			return Wrong, fmt.Errorf("event %.200s after [DONE]", data)
		case string(data) == "[DONE]":
			done = true
			continue
		}
		var r reply
		if err := json.Unmarshal(data, &r); err != nil {
			half = fmt.Errorf("event %.200s: %w", data, err) // only the last before an error may be
			continue
		}
		if r.Error != nil {
			told = r.Error.Message
			continue
		}
		text, end := r.text()
		rest, goesOn := strings.CutPrefix(left, text)
		if !goesOn || reason && text != "" {
			return Wrong, fmt.Errorf("%d bytes before the end of the text comes %.200q, not %.50q",
				len(left), text, left)
		}
		left, reason = rest, reason || end
	}
	switch err := lines.Err(); {
	case told != "":
		return Told, fmt.Errorf("%d bytes before its end: %s", len(left), told)
	case err != nil || half != nil:
		err = errors.Join(err, half)
		return Cut, fmt.Errorf("the stream breaks off %d bytes before its end: %w", len(left), err)
	case !done:
		return Cut, fmt.Errorf("%w, %d bytes before its end", errNoEnd, len(left))
	case left != "" || !reason:
		return Wrong, fmt.Errorf("[DONE] comes %d bytes before the end of the text, with a reason: %v",
			len(left), reason)
	}
	return Whole, nil
}
