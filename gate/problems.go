// SPDX-License-Identifier: Apache-2.0

package gate

import "slices"

// Problems returns what an operator should fix about this gate, one line each. g may be nil.
func (g *Gate) Problems() []string {
	if g == nil {
		return nil
	}
	lines := []string{g.cfg.APIKeys.problem()}
	for _, p := range g.pools {
		lines = append(lines, p.problems()...)
	}
	slices.Sort(lines)
	return slices.DeleteFunc(lines, func(line string) bool { return line == "" })
}
