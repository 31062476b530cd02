// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestTorchServe_NamesTheTokenSetting(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"code": 400, "type": "InvalidKeyException"}`, http.StatusBadRequest)
	}))
	defer server.Close()
	s, err := Open("torchserve", Config{Target: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got := s.Probe(t.Context()); !strings.Contains(got.Reason, "--disable-token-auth") {
		t.Errorf("%+v", got)
	}
}
