// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// jobsPath starts a background job. The job's client then polls the path below it that has its ID.
const jobsPath = "/v1/videos"

// serveJob starts a background job, or tells its state. The server forgets its jobs when it exits.
func (e *engine) serveJob(w http.ResponseWriter, r *http.Request) {
	id, err := strconv.Atoi(r.Header.Get(jobHeader))
	must(err)
	if !strings.HasPrefix(r.URL.Path, jobsPath+"/") {
		e.startJob(id)
	}

	var finished, known bool
	e.change(func() { finished, known = e.finishedJobs[id] })
	switch {
	case !known:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"error":{"message":"no such job"}}`)
	case finished:
		fmt.Fprintf(w, `{"id":"%d","status":"completed","text":%q}`, id, e.run.jobs[id].answer(0, 1))
	default:
		fmt.Fprintf(w, `{"id":"%d","status":"in_progress"}`, id)
	}
}

// startJob has the engine run a job while no request is open.
func (e *engine) startJob(id int) {
	e.run.arrived(e, id)
	exited := e.process()
	q := &sequence{job: e.run.jobs[id], id: id}
	e.change(func() { e.finishedJobs[id] = false })
	e.receive(q)
	e.submit(q, 1)
	e.run.tasks.Go(func() {
		defer e.remove(q)
		select {
		case <-q.progress:
			e.change(func() { e.finishedJobs[id] = true })
		case <-exited:
		}
	})
}
