// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestReadFailure_ReadsWhatWriteSends(t *testing.T) {
	for _, sent := range []Failure{
		{Kind: KindYielded, Started: true, Reason: "another model needs the GPUs"},
		{Kind: KindOther, Refusal: RefusedFull, Reason: "the model server is full"},
	} {
		sent.Status = http.StatusBadGateway
		response := httptest.NewRecorder()
		sent.Write(response)
		if got := ReadFailure(response.Header()); *got != sent {
			t.Errorf("sent %+v, read %+v", sent, *got)
		}
	}
}
