// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/status/problem"
)

func TestOpenPort_FailsARunAndRefusesAnUpgrade(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("a", "chat:v1")
		must(t, s.apply(t.Context(), file))

		for _, c := range []struct {
			name, file               string
			upgrades, refused, fails bool
		}{
			{name: "no upgrade", file: file, fails: true},
			{name: "upgrade", file: file, upgrades: true, refused: true, fails: true},
			{name: "new command", file: chatFile("b", "chat:v1"), upgrades: true, fails: true},
			{name: "allowed", file: strings.Replace(file, "preset:", "allow_exposed: true\n    preset:", 1), upgrades: true},
		} {
			r := s.inspect(c.file)
			h := r.hosts[0]
			r.status.Warnings = []string{problem.ExposureWarning(h.wanted.ServerConfigs()[0].NodeID, 7302)}
			if c.upgrades {
				h.pkg = newPackage("hastate_0.8.0_linux_amd64.deb", nil)
			}

			found := &findings{fatal: map[string]bool{}}
			r.checkOpenPorts(found)
			err := r.openPortError()
			if (len(found.fatal) > 0) != c.refused ||
				strings.Contains(fmt.Sprint(err), "allow_exposed: true") != c.fails {
				t.Errorf("%s: before the run %v, and after it %v", c.name, found.fatal, err)
			}
		}
	})
}
