// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Requests is how many requests the gate has in progress.
func (n *Node) Requests() int64 {
	return int64(n.samples("hastate_gate_requests")[0].value)
}

// Totals lists a counter's values with all their labels, such as "default 200: 7, other 200: 4".
func (n *Node) Totals(name string) string {
	var all []string
	for _, s := range n.samples(name) {
		slices.Sort(s.labels)
		slices.Reverse(s.labels)
		all = append(all, fmt.Sprintf("%s: %v", strings.Join(s.labels, " "), s.value))
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

// Counts lists a counter's values by the label after the group, such as "failed 1, resumed 1".
func (n *Node) Counts(name string) string {
	var all []string
	for _, s := range n.samples(name) {
		all = append(all, fmt.Sprint(s.labels[1], " ", s.value))
	}
	return strings.Join(all, ", ")
}

// Figures returns each metric as text, by its name.
func (n *Node) Figures() map[string]string {
	families, err := n.metrics.Gather()
	if err != nil {
		n.World.t.Errorf("the metrics of %s: %v", n.ID, err)
	}
	figures := map[string]string{}
	for _, family := range families {
		figures[family.GetName()] = fmt.Sprint(family.GetMetric())
	}
	return figures
}

// sample is the value of one series of a counter or a gauge.
type sample struct {
	// labels has their values, in the order of their names.
	labels []string
	value  float64
}

func (n *Node) samples(name string) []sample {
	families, err := n.metrics.Gather()
	if err != nil {
		n.World.t.Errorf("the metrics of %s: %v", n.ID, err)
	}
	var samples []sample
	for _, family := range families {
		if family.GetName() != name {
			continue
		}
		for _, series := range family.GetMetric() {
			s := sample{value: cmp.Or(series.GetCounter().GetValue(), series.GetGauge().GetValue())}
			for _, label := range series.GetLabel() {
				s.labels = append(s.labels, label.GetValue())
			}
			samples = append(samples, s)
		}
	}
	return samples
}
