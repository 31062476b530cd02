// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime/multipart"
	"net/http"
	"net/url"
	"strings"
)

// payload is a request body that is already encoded.
type payload struct {
	contentType string
	content     []byte
}

// sendOwnCanary sends the request of Config.CanaryPath and Config.CanaryBody to the target's host.
func (c *client) sendOwnCanary(ctx context.Context) error {
	body, err := ownCanaryBody(c.cfg.CanaryPath, c.cfg.CanaryBody)
	if err != nil {
		return fmt.Errorf("%w: canary.body: %w", ErrUnsupported, err)
	}
	method := http.MethodPost
	if body.content == nil {
		method = http.MethodGet
	}
	path, _, _ := strings.Cut(c.cfg.CanaryPath, "?") // the query may be secret
	asked := method + " " + path

	ctx, cancel := c.bound(ctx)
	defer cancel()
	target, _ := parseURL(c.cfg.Target) // newClient has checked it
	origin := url.URL{Scheme: target.Scheme, User: target.User, Host: target.Host}
	resp, err := c.sendPayload(ctx, method, origin.String()+c.cfg.CanaryPath, body)
	if err != nil {
		return fmt.Errorf("%s: %w", asked, err)
	}
	defer func() { _ = resp.Body.Close() }() // it was read

	// The work is done when the response ends, and an image or a recording may be of any size.
	start, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err == nil {
		_, err = io.Copy(io.Discard, resp.Body)
	}
	if err != nil {
		return fmt.Errorf("%s: read the response: %w", asked, inWords(err))
	}
	said := c.key.redact(start)
	return ownCanaryResult(&answer{asked: asked, status: resp.StatusCode, header: resp.Header, body: said})
}

// ownCanaryResult classifies a response. A mistake in the request must not get a server restarted.
func ownCanaryResult(a *answer) error {
	redirected := a.status >= http.StatusMultipleChoices && a.status < http.StatusBadRequest
	if redirected || a.unfit() {
		return fmt.Errorf("%w: the server rejects the request, check canary.path and canary.body: %s",
			ErrUnsupported, a)
	}
	return canaryResult(a, nil)
}

// ownCanaryBody encodes the body of a canary. It has no content if the request is a GET.
func ownCanaryBody(path, body string) (payload, error) {
	switch {
	case json.Valid([]byte(body)):
		return payload{"application/json", []byte(body)}, nil
	case takesRecording(path):
		return recordingForm(body)
	case body == "":
		return payload{}, nil
	}
	return payload{"application/x-www-form-urlencoded", []byte(body)}, nil
}

// takesRecording reports whether a path is for speech to text, in the OpenAI API or in whisper.cpp.
func takesRecording(path string) bool {
	path, _, _ = strings.Cut(path, "?")
	return path == "/inference" ||
		strings.HasSuffix(path, "/audio/transcriptions") ||
		strings.HasSuffix(path, "/audio/translations")
}

// recordingForm returns a multipart form with the URL-encoded fields, and a recording as "file".
func recordingForm(fields string) (payload, error) {
	values, err := url.ParseQuery(fields)
	if err != nil {
		return payload{}, err
	}
	var content bytes.Buffer
	form := multipart.NewWriter(&content)
	for name, list := range values {
		for _, value := range list {
			err = errors.Join(err, form.WriteField(name, value))
		}
	}
	if err != nil {
		return payload{}, err
	}
	file, err := form.CreateFormFile("file", "canary.wav")
	if err != nil {
		return payload{}, err
	}
	_, err = file.Write(silentRecording())
	err = errors.Join(err, form.Close())
	return payload{form.FormDataContentType(), content.Bytes()}, err
}

// silentRecording returns two seconds of silence as a WAV file with one channel of 16 bits.
// whisper.cpp does not run its model on a recording that is much shorter.
func silentRecording() []byte {
	const (
		sampleRate     = 16000
		bytesPerSample = 2
		dataSize       = 2 * sampleRate * bytesPerSample
		formatSize     = 16
		// headerRest is the size of the header after its first two fields.
		headerRest = 36
		pcm        = 1
		channels   = 1
	)
	order := binary.LittleEndian
	wav := order.AppendUint32([]byte("RIFF"), headerRest+dataSize)
	wav = order.AppendUint32(append(wav, "WAVEfmt "...), formatSize)
	wav = order.AppendUint16(wav, pcm)
	wav = order.AppendUint16(wav, channels)
	wav = order.AppendUint32(wav, sampleRate)
	wav = order.AppendUint32(wav, sampleRate*bytesPerSample)
	wav = order.AppendUint16(wav, bytesPerSample)
	wav = order.AppendUint16(wav, 8*bytesPerSample)
	wav = order.AppendUint32(append(wav, "data"...), dataSize)
	return append(wav, make([]byte, dataSize)...)
}
