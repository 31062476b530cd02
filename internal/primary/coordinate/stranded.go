// SPDX-License-Identifier: Apache-2.0

package coordinate

// strandedAfter is how many tries in a row must have found nobody: fewer may be a node that was
// busy.
const strandedAfter = 3

// Stranded are the nodes with an instance of a group that has had no primary for some tries.
// Another leader might reach those of them that do not answer here.
func (c *Coordinator) Stranded() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var nodes []string
	for group, s := range c.groups {
		if s.tries < strandedAfter {
			continue
		}
		for _, i := range c.cfg.State.Instances(group) {
			nodes = append(nodes, i.GetNodeId())
		}
	}
	return nodes
}
