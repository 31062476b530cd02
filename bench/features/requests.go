// SPDX-License-Identifier: Apache-2.0

package features

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
)

// object is a JSON object in a request.
type object = map[string]any

// open sends a request, and fails unless that succeeds. A body that is not []byte is sent as JSON.
func (r *run) open(method, url, token string, body any) (io.ReadCloser, error) {
	data, isRaw := body.([]byte)
	if !isRaw && body != nil {
		var err error
		if data, err = json.Marshal(body); err != nil {
			return nil, err
		}
	}
	req, err := http.NewRequestWithContext(r.ctx, method, url, bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	if !isRaw {
		req.Header.Set("Content-Type", "application/json")
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}

	res, err := r.web.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode >= http.StatusMultipleChoices {
		text, err := readAll(res.Body, nil)
		return nil, errors.Join(fmt.Errorf("%s %s: %s: %.500s", method, url, res.Status, text), err)
	}
	return res.Body, nil
}

// readAll reads the result of open.
func readAll(body io.ReadCloser, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(body)
	return text, errors.Join(err, body.Close())
}

// api sends a request to the HTTP API.
func (r *run) api(method, path string, body any) ([]byte, error) {
	return readAll(r.open(method, apiURL+path, "", body))
}

// gate sends a request to the application gate, with the last of the keys.
func (r *run) gate(method, path string, body any) ([]byte, error) {
	return readAll(r.open(method, gateURL+path, clientKey(r.size.Keys-1), body))
}

// expecting makes a job of a request whose response must have want.
func expecting(want string, request func() ([]byte, error)) job {
	return inProcess(func() error {
		text, err := request()
		return cmp.Or(err, expectText(text, want))
	})
}

// http makes a job of one request to the HTTP API.
func (r *run) http(want, method, path string, body any) job {
	return expecting(want, func() ([]byte, error) { return r.api(method, path, body) })
}

// panel makes a job of loading one panel of the dashboard, as its page does.
func (r *run) panel(want, name string) job {
	return expecting(want, func() ([]byte, error) {
		url := r.dashboardURL + "panels/" + name + "?group=" + notesGroup
		return readAll(r.open(http.MethodGet, url, r.dashboardToken, nil))
	})
}

// rpc makes a job of a call for which the Go client has no method of its own.
func (r *run) rpc(call func(context.Context, grpc.ClientConnInterface) error) job {
	return inProcess(func() error { return r.client.Call(r.ctx, client.Repeatable, call) })
}
