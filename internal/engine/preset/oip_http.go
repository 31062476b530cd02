// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxElements bounds the zeros of a canary.
const maxElements = 1 << 20

// tensor is an input of a model. A negative dimension may have any length.
type tensor struct {
	Name     string  `json:"name"`
	Datatype string  `json:"datatype"`
	Shape    []int64 `json:"shape"`
}

// smallest is the tensor with every free dimension at 1, and its number of elements. It is false
// for one that is too large for a canary.
func (t tensor) smallest() (tensor, int, bool) {
	shape := make([]int64, len(t.Shape))
	n := int64(1)
	for i, d := range t.Shape {
		shape[i] = max(d, 1)
		if shape[i] > maxElements {
			return t, 0, false
		}
		n *= shape[i]
		if n > maxElements {
			return t, 0, false
		}
	}
	t.Shape = shape
	return t, int(n), true
}

// oipHTTP carries the protocol over HTTP.
type oipHTTP struct {
	lacks
	*client
	preset string
}

func (w *oipHTTP) alive(ctx context.Context) *Probe {
	a, err := w.get(ctx, "/v2/health/live")
	var l Probe
	switch {
	case err != nil:
		l = lost(err)
	case a.ok():
		return nil
	case a.status == http.StatusServiceUnavailable:
		l = seen(pb.InstanceState_INSTANCE_STATE_DRAINING, nil, "%s", a)
	case a.status == http.StatusBadRequest:
		l = seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s: not live yet", a)
	default:
		l = w.strange(ctx, w.preset, a)
	}
	return &l
}

func (w *oipHTTP) ready(ctx context.Context, model string) (bool, string, error) {
	path := "/v2/health/ready"
	if model != "" {
		path = "/v2/models/" + url.PathEscape(model) + "/ready"
	}
	a, err := w.get(ctx, path)
	if err != nil {
		return false, "", err
	}
	return a.ok(), a.String(), nil
}

// unrouted says that the server has no such path, in contrast to no such model.
func unrouted(a *answer) bool {
	said := a.said()
	return a.missing() && (said == "" || said == "Not Found" || strings.HasPrefix(said, "404"))
}

func (w *oipHTTP) index(ctx context.Context) ([]entry, error) {
	a, err := w.post(ctx, "/v2/repository/index", map[string]any{})
	if err != nil {
		return nil, err
	}
	if a.missing() {
		return nil, w.no("cannot list its models (%s)", a)
	}
	if !a.ok() {
		return nil, a.err()
	}
	var entries []entry
	err = a.read(&entries)
	return entries, err
}

func (w *oipHTTP) inputs(ctx context.Context, model string) ([]tensor, error) {
	a, err := w.get(ctx, "/v2/models/"+url.PathEscape(model))
	if err != nil {
		return nil, err
	}
	if err := modelResult(a); err != nil {
		return nil, err
	}
	var metadata struct{ Inputs []tensor }
	err = a.read(&metadata)
	return metadata.Inputs, err
}

func (w *oipHTTP) infer(ctx context.Context, model string, inputs []tensor) error {
	type filled struct {
		tensor
		Data json.RawMessage `json:"data"`
	}
	var request struct {
		Inputs []filled `json:"inputs"`
	}
	for _, t := range inputs {
		t, n, ok := t.smallest()
		if !ok {
			return w.no("has a model, %s, whose smallest input is too large for a canary: choose another model", model)
		}
		zero := "0"
		switch t.Datatype {
		case "BOOL":
			zero = "false"
		case "BYTES":
			zero = `""`
		case "FP16", "BF16":
			return w.no(
				"does not accept %s as JSON, which %s requires: use preset oip with host:port of its gRPC service",
				t.Datatype, model,
			)
		}
		data := bytes.Repeat([]byte(zero+","), n)
		data = append([]byte{'['}, data...)
		data[len(data)-1] = ']'
		request.Inputs = append(request.Inputs, filled{t, data})
	}
	a, err := w.post(ctx, "/v2/models/"+url.PathEscape(model)+"/infer", request)
	if err != nil {
		return err
	}
	if !a.ok() && strings.Contains(a.said(), "decoupled") {
		return w.generate(ctx, model)
	}
	return modelResult(a)
}

// modelResult is canaryResult for a request that names a model in its path. The protocol requires
// these routes, so a 404 means that the model is missing.
func modelResult(a *answer) error {
	if a.status == http.StatusNotFound {
		return a.err()
	}
	return canaryResult(a, nil)
}

// generate asks a model that answers in pieces for one token, as Triton's backends for language
// models take it. Other models of that kind know no common request.
func (w *oipHTTP) generate(ctx context.Context, model string) error {
	a, err := w.post(ctx, "/v2/models/"+url.PathEscape(model)+"/generate", map[string]any{
		"text_input": "a", "parameters": map[string]any{"max_tokens": 1},
	})
	switch {
	case err != nil:
		return err
	case a.ok():
		return nil
	case a.missing(), a.status == http.StatusBadRequest:
		return w.no("has a model, %s, that streams its response and takes no text_input: choose another model (%s)",
			model, a)
	}
	return canaryResult(a, nil)
}

func (w *oipHTTP) shift(ctx context.Context, action, model string) error {
	a, err := w.post(ctx, "/v2/repository/models/"+url.PathEscape(model)+"/"+action, map[string]any{})
	switch {
	case err != nil:
		return err
	case unrouted(a):
		return w.no("cannot %s models: it has no repository extension (%s)", action, a)
	case strings.Contains(a.said(), "explicit model load / unload is not allowed"):
		return w.no("is not allowed to %s models: start it with --model-control-mode=explicit", action)
	case !a.ok():
		return a.err()
	}
	return nil
}
