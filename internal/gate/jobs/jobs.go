// SPDX-License-Identifier: Apache-2.0

// Package jobs keeps the videos and images that a model server stores with the name of the API key
// that created them.
//
// The gate in front of the server notes the owner of each ID that the server returns, and changes no
// ID. So any other gate can forward requests about a job, whatever its release.
package jobs

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// Request is what a request does with jobs.
type Request struct {
	// Owner is the name of its key.
	Owner string
	// Checked is set if other names exist, so that the request may see only its own jobs.
	Checked bool
	// ids are the jobs that a server could find in its path.
	ids []string
	// api is videos or images.
	api string
}

// The APIs.
const (
	videos = "/v1/videos"
	images = "/v1/images"
)

// Parse returns nil unless a request belongs to an API with jobs. requestPath is percent-decoded.
func Parse(requestPath string) *Request {
	var request *Request
	readings, _ := inference.Readings(requestPath)
	for _, reading := range readings {
		for _, api := range [...]string{videos, images} {
			_, rest, found := strings.Cut(path.Clean(reading)+"/", api+"/")
			if !found {
				continue
			}
			if request == nil {
				request = &Request{api: api}
			}
			if id, _, _ := strings.Cut(rest, "/"); id != "" {
				request.ids = append(request.ids, id)
			}
		}
	}
	return request
}

// RoundTrip sends a request about jobs to a group's server, unless it names another owner's job.
func (o *Owners) RoundTrip(
	server func(*http.Request) (*http.Response, error),
	req *http.Request,
	group string,
	about *Request,
) (*http.Response, error) {
	isForeign := func(id string) bool { return about.Checked && o.isOthers(group, id, about.Owner) }
	if slices.ContainsFunc(about.ids, isForeign) {
		return notFound(req), nil
	}

	creates := req.Method == http.MethodPost
	lists := req.Method == http.MethodGet && len(about.ids) == 0 && about.Checked
	if creates || lists {
		req.Header.Del("Accept-Encoding") // the gate reads the response
	}
	res, err := server(req)
	if err != nil || res.StatusCode/100 != 2 {
		return res, err
	}

	switch {
	case creates:
		note := func(id string) { o.note(group, id, about.Owner) }
		res.Body = &scannedBody{ReadCloser: res.Body, scan: idScanner(about.api, note)}
	case lists:
		err = hideEntries(res, isForeign)
	}
	return res, err
}

// notFound returns the response for another owner's job.
func notFound(req *http.Request) *http.Response {
	if req.Body != nil {
		_ = req.Body.Close()
	}
	const reason = "job not found: it does not exist, or belongs to the name of another API key"
	res := &http.Response{
		StatusCode: http.StatusNotFound,
		Header:     http.Header{"Content-Type": {"application/json"}},
		Request:    req,
	}
	setBody(res, dialect.ErrorBody(videos, http.StatusNotFound, reason))
	return res
}

func setBody(res *http.Response, body []byte) {
	res.Body = io.NopCloser(bytes.NewReader(body))
	res.ContentLength = int64(len(body))
	res.Header.Set("Content-Length", strconv.Itoa(len(body)))
}

// idScanner returns a function that takes the parts of a response, and reports the jobs that the
// server has created. A video has an ID, and an image may have only a URL.
func idScanner(api string, found func(id string)) func([]byte) error {
	if api == videos {
		scanner := &jsonscan.Scanner{OnField: func(field jsonscan.Field) error {
			if string(field.Name) == `"id"` {
				found(jsonscan.View(field.Value).String())
			}
			return nil
		}}
		return scanner.Scan
	}

	finder := &jsonscan.Finder{Names: []string{"url"}, OnValue: func(url string) error {
		if _, rest, isJob := strings.Cut(url, images+"/"); isJob {
			id, _, _ := strings.Cut(rest, "/")
			found(id)
		}
		return nil
	}}
	return finder.Scan
}

// scannedBody scans each part of a response before its client gets it.
type scannedBody struct {
	io.ReadCloser
	scan func([]byte) error
}

// Read implements io.Reader.
func (b *scannedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	_ = b.scan(p[:n]) // a response that is no such document has no job, and passes
	return n, err
}

// hideEntries removes jobs from a list.
func hideEntries(res *http.Response, hidden func(id string) bool) error {
	const maxList = 32 << 20
	list, err := io.ReadAll(io.LimitReader(res.Body, maxList))
	_ = res.Body.Close()
	if err != nil {
		return err
	}
	if !jsonscan.ValidBytes(list) {
		return errors.New("the list of jobs is not JSON, or is too long")
	}
	setBody(res, jsonscan.WithoutEntries(list, "data", func(entry gjson.Result) bool {
		return hidden(entry.Get("id").String())
	}))
	return nil
}
