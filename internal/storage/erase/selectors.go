// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"fmt"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/storage/purge"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func parseSelectors(req *pb.PurgeSessionsRequest) (purge.Selectors, error) {
	given := req.GetAnyOf()
	switch {
	case len(given) > 0 && len(req.GetSelector()) > 0:
		return purge.Selectors{}, fmt.Errorf("%w: give selector or any_of, not both", hastate.ErrInvalid)
	case len(given) > hastate.MaxPurgeSelectors:
		return purge.Selectors{}, &hastate.LimitError{
			Limit:   "selectors of a purge",
			Maximum: hastate.MaxPurgeSelectors,
			Actual:  uint64(len(given)),
		}
	case len(req.GetSelector()) > 0, len(given) == 0 && !req.GetEraseDeleted():
		given = []*pb.PurgeSelector{{Selector: req.GetSelector()}}
	}

	var all [][]purge.Label
	for i, selector := range given {
		labels, ok := parseLabels(selector.GetSelector())
		if !ok {
			return purge.Selectors{}, fmt.Errorf("%w: selector %d: give 1 to %d labels as key=value",
				hastate.ErrInvalid, i+1, hastate.MaxMapEntries)
		}
		all = append(all, labels)
	}
	return purge.NewSelectors(all), nil
}

func parseLabels(texts []string) (labels []purge.Label, ok bool) {
	for _, text := range texts {
		key, value, found := strings.Cut(text, "=")
		if !found || key == "" {
			return nil, false
		}
		labels = append(labels, purge.Label{Key: key, Value: value})
	}
	return labels, len(labels) > 0 && len(labels) <= hastate.MaxMapEntries
}
