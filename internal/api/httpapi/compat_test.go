// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/testutil/compat"
)

// TestCompat_HTTPAPI guards the released routes. TestEveryPublicMethodHasARouteOrAReason checks
// that they are served, and buf breaking guards the fields of the messages.
func TestCompat_HTTPAPI(t *testing.T) {
	h := NewHandler(&recorder{})
	var lines []string
	for path, operations := range gjson.Get(do(h, "GET", "/v1/openapi.json", "").Body.String(), "paths").Map() {
		for verb, operation := range operations.Map() {
			route := strings.ToUpper(verb) + " " + path
			lines = append(lines, route+" calls "+operation.Get("operationId").String())
			lines = append(lines, compat.Schema(route+" response", operation.Get("responses.200.schema"))...)
			for _, p := range operation.Get("parameters").Array() {
				name := fmt.Sprintf("%s %s %s", route, p.Get("in"), p.Get("name"))
				lines = append(append(lines, name), compat.Schema(name, p.Get("schema"))...)
			}
		}
	}
	// An empty message shows the encoding: field names, default values, and 64-bit integers as
	// strings.
	lines = append(lines, compat.JSON(t, "GET /v1/status ", do(h, "GET", "/v1/status", "").Body.Bytes())...)
	lines = append(lines, compat.JSON(t, "error ", do(h, "GET", "/v1/nothing", "").Body.Bytes())...)
	for _, r := range reasons {
		lines = append(lines, fmt.Sprintf("error %s %d", r.name, r.status))
	}
	compat.Check(t, "http-api", lines)
}
