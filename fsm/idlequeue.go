// SPDX-License-Identifier: Apache-2.0

package fsm

// idleQueue is a heap ordered by at.
type idleQueue []*idle

func (q idleQueue) Len() int           { return len(q) }
func (q idleQueue) Less(i, j int) bool { return q[i].at < q[j].at }
func (q idleQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].place = i
	q[j].place = j
}

// Push is for package heap.
func (q *idleQueue) Push(v any) {
	it, _ := v.(*idle)
	it.place = len(*q)
	*q = append(*q, it)
}

// Pop is for package heap.
func (q *idleQueue) Pop() any {
	old := *q
	it := old[len(old)-1]
	old[len(old)-1] = nil
	*q = old[:len(old)-1]
	return it
}
