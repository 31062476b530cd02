// SPDX-License-Identifier: Apache-2.0

package queue

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func always(string) bool { return true }
func never(string) bool  { return false }

// push adds items whose first letter is their client.
func push(q *fairQueue[string], items string, limit int) (dropped []string) {
	for item := range strings.FieldsSeq(items) {
		if d, full := q.Push(item[0], item, limit); full {
			dropped = append(dropped, d)
		}
	}
	return dropped
}

func popAll(q *fairQueue[string], usable, preferred func(string) bool) string {
	var items []string
	for item, ok := q.Pop(usable, preferred); ok; item, ok = q.Pop(usable, preferred) {
		items = append(items, item)
	}
	return strings.Join(items, " ")
}

func TestPop_UrgentItemsAndThenClientsInTurn(t *testing.T) {
	var q fairQueue[string]
	push(&q, "a1 a2 a3 a4 b1 b2 b3", 100)
	q.Pop(always, never)
	q.Pop(always, never)
	push(&q, "c1", 100)
	q.PushUrgent("u")
	if !q.Remove("a3") || q.Remove("a1") {
		t.Error("Remove is wrong about what is queued")
	}
	got, want := popAll(&q, always, never), "u a2 c1 b2 a4 b3"
	if got != want || q.Len() != 0 {
		t.Errorf("got %q, want %q; %d left", got, want, q.Len())
	}
}

func TestPop_TheClientWithTheLeastLoadGoesFirst(t *testing.T) {
	loads := map[any]int{byte('a'): 2}
	q := fairQueue[string]{Load: func(client any) int { return loads[client] }}
	push(&q, "a1 a2 b1 b2 b3", 100)

	var got []string
	for range q.Len() {
		item, _ := q.Pop(always, never)
		loads[item[0]]++
		got = append(got, item)
	}
	if want := "b1 b2 a1 b3 a2"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPop_NewClientsDoNotStarveABatch(t *testing.T) {
	var q fairQueue[string]
	push(&q, "b1 b2 b3", 100)
	var got []string
	for range 5 {
		item, _ := q.Pop(always, never)
		if got = append(got, item); item[0] == 'a' || len(got) == 1 {
			push(&q, "a", 100)
		}
	}
	if want := "b1 a b2 a b3"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPop_SkipsUnusableItems(t *testing.T) {
	var q fairQueue[string]
	push(&q, "a1 a2 b1", 100)
	if got := popAll(&q, func(item string) bool { return item[1] == '2' }, always); got != "a2" || q.Len() != 2 {
		t.Errorf("got %q, and %d left", got, q.Len())
	}
}

func TestPop_APreferenceDelaysTheFirstItemOnlySoLong(t *testing.T) {
	var q fairQueue[string]
	push(&q, "a0"+strings.Repeat(" a+", lookahead+1), 100)
	got, want := popAll(&q, always, func(item string) bool {
		return item == "a+"
	}), strings.Repeat("a+ ", lookahead)+"a0 a+"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPush_AFullQueueDropsFromTheLongestLine(t *testing.T) {
	var q fairQueue[string]
	got, want := fmt.Sprint(push(&q, "a1 a2 a3 a4 b1 b2", 3)), "[a4 a3 b2]"
	if got != want || q.Len() != 3 {
		t.Errorf("dropped %s, want %s; %d left", got, want, q.Len())
	}
}

func TestRank_OrdersOnlyAClientsOwnItems(t *testing.T) {
	q := fairQueue[string]{Rank: func(item string) int64 { return int64(item[1]) }}
	push(&q, "a9 a5x a5y", 10)
	push(&q, "b1 b0", 10)
	q.PushUrgent("a9r")
	if got := fmt.Sprint(slices.Collect(q.Ends)); got != "[a5x a9 b0 b1 a9r]" {
		t.Errorf("the ends are %s", got)
	}
	q.Remove("a9r")
	var order []string
	for q.Len() > 0 {
		item, _ := q.Pop(always, func(item string) bool { return item == "a9" })
		order = append(order, item)
	}
	if got := strings.Join(order, " "); got != "a5x b0 a5y b1 a9" {
		t.Errorf("got %s", got)
	}
}

func TestPush_ByRankAndThenByArrival(t *testing.T) {
	q := fairQueue[string]{
		Rank:    func(item string) int64 { return int64(item[1]) },
		Arrival: func(item string) time.Time { return time.Unix(int64(item[2]), 0) },
	}
	push(&q, "a13 a04 a11 a12", 100)
	if got, want := popAll(&q, always, never), "a04 a11 a12 a13"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
