// SPDX-License-Identifier: Apache-2.0

package kinds

import (
	"math"

	"github.com/tidwall/gjson"
)

// Priority says how a server takes the priority of a request.
type Priority struct {
	// Header overrides the body's field "priority". It may be empty.
	Header string
	// Order applies unless the server reports its own.
	Order PriorityOrder
	// ReadOrder finds that in the response from Capacity.Paths. It is nil if no flag changes it.
	ReadOrder func(gjson.Result) PriorityOrder
}

// PriorityOrder is how a server sorts waiting requests. Gates exchange it as JSON.
type PriorityOrder struct {
	// HighFirst is set if a larger priority is more urgent. Otherwise a smaller one is.
	HighFirst bool `json:"high_first"`
	// Default is the priority of a request without one.
	Default int64 `json:"default"`
}

// Rank returns a number that is lower for a more urgent request.
func (o PriorityOrder) Rank(priority int64, given bool) int64 {
	if !given {
		priority = o.Default
	}
	if o.HighFirst {
		return -1 - priority // a negation could overflow
	}
	return priority
}

var (
	vllmPriority   = Priority{Header: "X-Vllm-Priority"}
	sglangPriority = Priority{
		Header:    "X-Override-Priority",
		Order:     PriorityOrder{HighFirst: true},
		ReadOrder: sglangOrder,
	}
)

func sglangOrder(info gjson.Result) PriorityOrder {
	order := PriorityOrder{HighFirst: !info.Get("schedule_low_priority_values_first").Bool()}
	if !info.Get("enable_priority_scheduling").Bool() {
		return order
	}

	// Unless a default is configured, a request without a priority comes last.
	switch configured := info.Get("default_priority_value"); {
	case configured.Type == gjson.Number:
		order.Default = configured.Int()
	case order.HighFirst:
		order.Default = math.MinInt64
	default:
		order.Default = math.MaxInt64
	}
	return order
}
