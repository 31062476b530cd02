// SPDX-License-Identifier: Apache-2.0

package gate

import "slices"

// Warnings lists the lines of the file that are ignored as notes, and the keys that are too short. k may be nil.
func (k *APIKeys) Warnings() []string {
	if k == nil {
		return nil
	}
	return k.file.Warnings()
}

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
