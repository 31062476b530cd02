// SPDX-License-Identifier: Apache-2.0

package main

import "testing"

func TestHelp_EachCommandHasAGroup(t *testing.T) {
	for _, cmd := range new(app).root().Commands() {
		isAboutHactl := cmd.Name() == "completion" || cmd.Name() == "version"
		if cmd.GroupID == "" && !cmd.Hidden && !isAboutHactl {
			t.Errorf("%s is in none of commandGroups", cmd.Name())
		}
	}
}
