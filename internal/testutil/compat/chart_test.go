// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"os"
	"testing"

	"github.com/tidwall/gjson"
)

// Helm refuses values that the schema does not accept, so the schema is the chart's interface.
func TestCompat_ChartValues(t *testing.T) {
	schema, err := os.ReadFile("../../../deploy/helm/hastate/values.schema.json")
	if err != nil {
		t.Fatal(err)
	}
	Check(t, "chart-values", Schema("Values", gjson.ParseBytes(schema)))
}
