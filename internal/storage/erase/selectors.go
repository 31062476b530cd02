// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// selectors are those of one purge. Matching a session takes about as long with many as with one.
type selectors struct {
	// all has the labels of each selector, in the order of the request.
	all [][]fsm.Label
	// byLabel has the position of each selector under the label that it shares with the fewest others.
	byLabel map[fsm.Label][]int
}

func parseSelectors(req *pb.PurgeSessionsRequest) (selectors, error) {
	given := req.GetAnyOf()
	switch {
	case len(given) > 0 && len(req.GetSelector()) > 0:
		return selectors{}, fmt.Errorf("%w: give selector or any_of, not both", hastate.ErrInvalid)
	case len(given) > hastate.MaxPurgeSelectors:
		return selectors{}, &hastate.LimitError{
			Limit:   "selectors of a purge",
			Maximum: hastate.MaxPurgeSelectors,
			Actual:  uint64(len(given)),
		}
	case len(req.GetSelector()) > 0, len(given) == 0 && !req.GetEraseDeleted():
		given = []*pb.PurgeSelector{{Selector: req.GetSelector()}}
	}

	s := selectors{byLabel: map[fsm.Label][]int{}}
	uses := map[fsm.Label]int{}
	for i, selector := range given {
		labels, ok := parseLabels(selector.GetSelector())
		if !ok {
			return selectors{}, fmt.Errorf("%w: selector %d: give 1 to %d labels as key=value",
				hastate.ErrInvalid, i+1, hastate.MaxMapEntries)
		}
		s.all = append(s.all, labels)
		for _, label := range labels {
			uses[label]++
		}
	}
	for i, labels := range s.all {
		rarest := slices.MinFunc(labels, func(a, b fsm.Label) int { return cmp.Compare(uses[a], uses[b]) })
		s.byLabel[rarest] = append(s.byLabel[rarest], i)
	}
	return s, nil
}

func parseLabels(texts []string) (labels []fsm.Label, ok bool) {
	for _, text := range texts {
		key, value, found := strings.Cut(text, "=")
		if !found || key == "" {
			return nil, false
		}
		labels = append(labels, fsm.Label{Key: key, Value: value})
	}
	return labels, len(labels) > 0 && len(labels) <= hastate.MaxMapEntries
}

// match reports whether any selector matches a session's labels, and adds one to the count of each
// that does.
func (s selectors) match(labels map[string]string, counts []uint64) (matched bool) {
	lacks := func(label fsm.Label) bool {
		value, ok := labels[label.Key]
		return !ok || value != label.Value
	}
	for key, value := range labels {
		for _, i := range s.byLabel[fsm.Label{Key: key, Value: value}] {
			if !slices.ContainsFunc(s.all[i], lacks) {
				counts[i]++
				matched = true
			}
		}
	}
	return matched
}
