// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestReadFailure_KindDoesNotDependOnReason(t *testing.T) {
	for _, sent := range []Failure{
		{Kind: KindYielded, Reason: "reworded"},
		{Kind: KindOther, Reason: "the server said: " + ReasonDrained},
		{Kind: KindOther, Reason: ReasonFull},
	} {
		sent.Status = http.StatusBadGateway
		response := httptest.NewRecorder()
		sent.Write(response)
		if got := ReadFailure(response.Header()); got.Kind != sent.Kind || got.Refusal != "" {
			t.Errorf("sent %+v, read %+v", sent, got)
		}
	}
}

// The texts are those of the releases, so they must not follow a change of the constants.
func TestReadFailure_OlderGate(t *testing.T) {
	for reason, want := range map[string]Failure{
		"switchover drain timeout exceeded":                               {Kind: KindDrained},
		"switchover drain timeout exceeded: another model needs the GPUs": {Kind: KindYielded},
		"node a allows this request only at the primary, unlike":          {Kind: KindPrimaryOnly},
		"node a does not know this gate: it was restarted":                {Kind: KindNoAppGates, Refusal: RefusedPass},
		"the model server is full":                                        {Kind: KindOther, Refusal: RefusedFull},
		"the model server cannot be reached":                              {Kind: KindOther},
	} {
		got := ReadFailure(http.Header{HeaderReason: {reason}})
		if got.Kind != want.Kind || got.Refusal != want.Refusal {
			t.Errorf("%q has kind %q and refusal %q", reason, got.Kind, got.Refusal)
		}
	}
}
