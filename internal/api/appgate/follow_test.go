// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"io"
	"log/slog"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/proxy"
)

func TestLogFailure_WarnsOnlyIfTheOperatorMustAct(t *testing.T) {
	for name, c := range map[string]struct {
		err        error
		otherTable *proxy.AppTable
		want       string
	}{
		"a member reloads":        {io.EOF, &proxy.AppTable{}, "level=INFO"},
		"the last member is lost": {io.EOF, nil, "level=WARN"},
		"a member refuses":        {errRefused, &proxy.AppTable{}, "level=WARN"},
	} {
		var log strings.Builder
		lost := &member{table: &proxy.AppTable{}}
		f := &follower{
			cfg:     Config{Logger: slog.New(slog.NewTextHandler(&log, nil))},
			members: []*member{lost, {table: c.otherTable}},
		}
		f.logFailure(lost, c.err)
		if !strings.Contains(log.String(), c.want) {
			t.Errorf("%s: logged %q, want %s", name, log.String(), c.want)
		}
	}
}
