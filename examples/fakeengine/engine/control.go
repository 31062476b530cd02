// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"fmt"
	"io"
	"net/http"
)

// control is the port that no real server has. It answers also when all else hangs.
//
//	GET /fault       how the engine behaves
//	POST /fault      changes what the JSON in the body names, and answers with the whole
//	DELETE /fault    as at the start
//	GET /requests    what it was given, and how each request ended
func (e *Engine) control() http.Handler {
	mux := http.NewServeMux()
	show := func(w http.ResponseWriter) { writeJSON(w, http.StatusOK, e.Fault()) }
	mux.HandleFunc("GET /fault", func(w http.ResponseWriter, _ *http.Request) { show(w) })
	mux.HandleFunc("POST /fault", func(w http.ResponseWriter, r *http.Request) {
		f := e.Fault()
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
		if err == nil {
			err = f.change(body)
		}
		if err != nil {
			writeJSON(w, http.StatusBadRequest, object{"error": fmt.Sprintf("%v: nothing was changed", err)})
			return
		}
		if f.Crash {
			writeJSON(w, http.StatusOK, f)
			_ = http.NewResponseController(w).Flush() // whoever asked is told if it can be
		}
		if err := e.SetFault(f); err != nil {
			writeJSON(w, http.StatusBadRequest, object{"error": fmt.Sprintf("%v: nothing was changed", err)})
			return
		}
		if !f.Crash {
			show(w)
		}
	})
	mux.HandleFunc("DELETE /fault", func(w http.ResponseWriter, _ *http.Request) {
		e.core.locked(func() { e.setFault(e.cfg.Fault) })
		show(w)
	})
	mux.HandleFunc("GET /requests", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, e.Requests())
	})
	return mux
}
