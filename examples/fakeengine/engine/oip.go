// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"net/http"
	"strings"
	"time"
)

// oip is any server that speaks the Open Inference Protocol (KServe V2) over HTTP: 200 is true, 400
// is false, both without a body.
var oip = dialect{
	ports: map[string]func(*Engine) http.Handler{apiPort: func(e *Engine) http.Handler {
		mux := http.NewServeMux()
		e.routeOIP(mux, e.cfg.Dialect)
		return mux
	}},
	fail: failOIP, early: true, stays: true, grace: 30 * time.Second,
}

func failOIP(w http.ResponseWriter, err error) {
	writeJSON(w, status(err), object{"error": err.Error()})
}

// truth answers as the protocol does.
func truth(w http.ResponseWriter, ok bool) {
	if !ok {
		w.WriteHeader(http.StatusBadRequest)
	}
}

// routeOIP are the calls of the protocol itself. That the server is ready says nothing of the
// engine: it stays so after a CUDA error (reported: triton#3627) and while the engine hangs.
func (e *Engine) routeOIP(mux *http.ServeMux, name string) {
	mux.HandleFunc("GET /v2/health/live", func(w http.ResponseWriter, _ *http.Request) { truth(w, true) })
	mux.HandleFunc("GET /v2/health/ready", func(w http.ResponseWriter, _ *http.Request) {
		closing := false
		e.core.read(func() { closing = e.core.closing })
		truth(w, e.ready() && !closing)
	})
	mux.HandleFunc("GET /v2", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, object{
			"name":       name,
			"version":    "2.0.0-fake",
			"extensions": []string{"model_repository"},
		})
	})
	ready := func(w http.ResponseWriter, r *http.Request) {
		m, _ := e.find(r.PathValue("model"))
		truth(w, m.place == inMemory && versionIsOne(r))
	}
	about := func(w http.ResponseWriter, r *http.Request) {
		m, known := e.find(r.PathValue("model"))
		if !known || m.place != inMemory || !versionIsOne(r) {
			e.dialect.fail(w, errUnknown)
			return
		}
		writeJSON(w, http.StatusOK, object{
			"name": m.name, "versions": []string{"1"}, "platform": "python",
			"inputs":  []object{{"name": "text_input", "datatype": "BYTES", "shape": []int{1}}},
			"outputs": []object{{"name": "text_output", "datatype": "BYTES", "shape": []int{1}}},
		})
	}
	for _, prefix := range []string{"/v2/models/{model}", "/v2/models/{model}/versions/{version}"} {
		mux.HandleFunc("GET "+prefix+"/ready", ready)
		mux.HandleFunc("GET "+prefix, about)
		mux.HandleFunc("POST "+prefix+"/infer", e.serveInfer)
	}
}

// versionIsOne: each model has the one version 1.
func versionIsOne(r *http.Request) bool {
	v := r.PathValue("version")
	return v == "" || v == "1"
}

// tensor is an input or an output.
type tensor struct {
	Name     string `json:"name"`
	Shape    []int  `json:"shape"`
	Datatype string `json:"datatype"`
	Data     []any  `json:"data"`
}

// inferTokens is the length of an answer to infer: it knows no limit.
const inferTokens = 16

// serveInfer answers the text in the first input of datatype BYTES with text.
func (e *Engine) serveInfer(w http.ResponseWriter, r *http.Request) {
	var c struct {
		ID     string   `json:"id"`
		Inputs []tensor `json:"inputs"`
	}
	if err := readJSON(w, r, &c, false); err != nil {
		e.dialect.fail(w, err)
		return
	}
	q := question{model: r.PathValue("model"), limit: inferTokens, temperature: new(float64)}
	for _, in := range c.Inputs {
		if len(in.Data) == 0 {
			continue
		}
		if text, ok := in.Data[0].(string); ok {
			q.before = text
			break
		}
	}
	if e.has(optionDecoupled) {
		writeJSON(w, http.StatusNotImplemented, object{
			"error": "HTTP end point doesn't support models with decoupled transaction policy",
		})
		return
	}
	if len(c.Inputs) == 0 || !versionIsOne(r) {
		e.dialect.fail(w, errRequest)
		return
	}
	a, err := e.ask(r, q)
	if err != nil {
		e.dialect.fail(w, err)
		return
	}
	defer func() { a.close(err) }()
	var text string
	if text, err = a.whole(r.Context()); err != nil {
		e.dialect.fail(w, err)
		return
	}
	writeJSON(w, http.StatusOK, object{
		"id": c.ID, "model_name": a.model, "model_version": "1",
		"outputs": []tensor{{Name: "text_output", Shape: []int{1}, Datatype: "BYTES", Data: []any{text}}},
	})
}

// routeRepository are the calls of the extension that loads models. Without explicit control models
// cannot be loaded by a call.
func (e *Engine) routeRepository(mux *http.ServeMux, explicit bool) {
	mux.HandleFunc("POST /v2/repository/index", func(w http.ResponseWriter, r *http.Request) {
		var c struct{ Ready bool }
		if err := readJSON(w, r, &c, true); err != nil {
			e.dialect.fail(w, err)
			return
		}
		index := []object{}
		for _, m := range e.list(!c.Ready) {
			o := object{"name": m.name}
			switch m.place {
			case inMemory:
				o["version"] = "1"
				o["state"] = "READY"
				o["reason"] = ""
			case coming:
				o["version"] = "1"
				o["state"] = "LOADING"
				o["reason"] = ""
			case broken:
				o["version"] = "1"
				o["state"] = "UNAVAILABLE"
				o["reason"] = "Internal: failed to load"
			case onDisk: // Triton gives only the name of one that was never loaded
			}
			index = append(index, o)
		}
		writeJSON(w, http.StatusOK, index)
	})
	mux.HandleFunc("POST /v2/repository/models/{model}/{what}", func(w http.ResponseWriter, r *http.Request) {
		name := r.PathValue("model")
		what := r.PathValue("what")
		var err error
		switch {
		case what != "load" && what != "unload":
			http.NotFound(w, r)
			return
		case !explicit:
			err = errors.New("explicit model load / unload is not allowed if polling is enabled")
		case what == "load":
			err = e.load(e.ctx, name)
		case !e.unload(name):
			err = errUnknown
		}
		if err != nil {
			writeJSON(w, http.StatusBadRequest, object{
				"error": strings.TrimSpace("failed to " + what + " '" + name + "', " + err.Error()),
			})
		}
	})
}
