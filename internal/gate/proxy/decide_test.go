// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/responses"
)

// Removing an ID's signature moves the fields behind it.
func TestOwner_LaterChecksReadTheChangedBody(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(path, []byte("web: k1\nweb: k2\nci: k3\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	keys, err := OpenAPIKeys(path)
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{ClusterID: func() string { return "c1" }, APIKeys: keys, Balance: BalanceSpread}
	g := newIdleGate(t, cfg)

	signer := responses.Signer{Secret: "c1", Key: g.cfg.APIKeys.file.Name("k1")}
	signed := gjson.GetBytes(signer.Response([]byte(`{"id":"resp_1"}`), true), "id").Str
	r := httptest.NewRequestWithContext(t.Context(), "POST", "/v1/responses",
		strings.NewReader(`{"Previous_Response_Id":"`+signed+`","priority":7}`))
	r.Header.Set("X-Api-Key", "k1")
	x, r := g.open(httptest.NewRecorder(), r, nil)
	defer g.done(x, r, true, true)
	if f := g.decide(x, r, nil); f != nil || x.Info.Priority != 7 {
		t.Errorf("priority %d: %v", x.Info.Priority, f)
	}
}
