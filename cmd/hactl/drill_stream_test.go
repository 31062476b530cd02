// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDrill_Stream(t *testing.T) {
	inEmptyDir(t)
	const finish = `data: {"choices": [{"finish_reason": "length"}]}` + "\n\n"
	for ending, want := range map[string]string{
		finish:                                 "",
		"data: [DONE]":                         "did not survive: the response ended",
		`data: {"error": {"message": "lost"}}`: "did not survive: error event: lost",
	} {
		// Only one prompt is balanced to the primary, and only streams there meet the fault.
		gate := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			switch {
			case r.Header.Get("Authorization") != "Bearer secret":
				w.WriteHeader(http.StatusUnauthorized)
			case r.URL.Path == "/v1/models":
				fmt.Fprint(w, `{"data": [{"id": "m"}]}`)
			case gjson.GetBytes(body, "model").String() != "m":
				w.WriteHeader(http.StatusNotFound)
			case !strings.Contains(string(body), "number 3."):
				w.Header().Set("X-HA-Server", "standby")
				fmt.Fprint(w, finish)
			case gjson.GetBytes(body, "max_tokens").Int() == 1:
				w.Header().Set("X-HA-Server", "primary")
				fmt.Fprint(w, finish)
			default:
				fmt.Fprint(w, `data: {"choices": [{"delta": {"content": "a"}, "finish_reason": null}]}`+"\n\n"+ending)
			}
		}))
		defer gate.Close()
		ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: gate.Certificate().Raw})
		err := cmp.Or(os.WriteFile("ca.pem", ca, 0o600), os.WriteFile("key", []byte("secret\r\n"), 0o600))
		if err != nil {
			t.Fatal(err)
		}
		p, err := (&app{
			target: target{TLSCA: "ca.pem"},
		}).newProber(drillOptions{probe: gate.URL + "/v1/chat/completions", keyFile: "key"})
		if err != nil {
			t.Fatal(err)
		}
		stop, err := p.start(t.Context(), "primary")
		if err != nil {
			t.Fatal(err)
		}
		_, failure := judgeDrill(&pb.GetDrillResponse{}, new(stop()), 0)
		if !strings.Contains(failure, want) || (failure == "") != (want == "") {
			t.Errorf("ending %q: got %q, want %q", ending, failure, want)
		}
		if _, err := p.start(t.Context(), "idle"); err == nil || !strings.Contains(err.Error(), "would hit no stream") {
			t.Errorf("a primary that gets no requests: %v", err)
		}
	}
}
