// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
)

func TestTokens_BoundsTheModelLabels(t *testing.T) {
	m, x := newTokenMetrics(), &request{Exchange: new(exchange.Exchange)}
	x.KeyName, x.tokens = "team", dialect.UsageCounts{Input: 1}
	for i := range 3 * maxModelLabels {
		x.Info.ModelName = fmt.Sprint("\xff", i)
		m.count(x)
	}
	if !m.DeleteLabelValues("", "other", "team", "input") ||
		len(m.models) != maxModelLabels ||
		m.label("\xff0") != "?0" ||
		m.label(strings.Repeat("x", 1e4)) != "other" {
		t.Errorf("the labels are %v", m.models)
	}
}
