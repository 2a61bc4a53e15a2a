package netem

import (
	"cmp"
	"container/heap"
	"time"
)

// A Queue holds packets until they are due. Those with the same time keep their order. The zero value is empty.
// The caller limits its length.
type Queue[P any] struct {
	heap   byDue[P]
	pushed uint64
}

type entry[P any] struct {
	packet P
	due    time.Time
	number uint64
}

// Len returns the number of packets.
func (q *Queue[P]) Len() int { return len(q.heap) }

// Push adds a packet.
func (q *Queue[P]) Push(packet P, due time.Time) {
	q.pushed++
	heap.Push(&q.heap, &entry[P]{packet, due, q.pushed})
}

// Pop removes and returns the first packet, if it is due.
func (q *Queue[P]) Pop(now time.Time) (packet P, due time.Time, ok bool) {
	if len(q.heap) == 0 || q.heap[0].due.After(now) {
		return packet, due, false
	}
	e := heap.Pop(&q.heap).(*entry[P])
	return e.packet, e.due, true
}

// NextDue returns when the first packet is due, or the zero time if there is none.
func (q *Queue[P]) NextDue() time.Time {
	if len(q.heap) == 0 {
		return time.Time{}
	}
	return q.heap[0].due
}

// Take removes the packets that match, and returns them in the order in which they were due.
func (q *Queue[P]) Take(match func(P) bool) (taken []P) {
	var kept byDue[P] // sorted, and so a heap
	for len(q.heap) > 0 {
		if e := heap.Pop(&q.heap).(*entry[P]); match(e.packet) {
			taken = append(taken, e.packet)
		} else {
			kept = append(kept, e)
		}
	}
	q.heap = kept
	return taken
}

// byDue implements [heap.Interface].
type byDue[P any] []*entry[P]

func (h *byDue[P]) Len() int      { return len(*h) }
func (h *byDue[P]) Swap(i, j int) { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (h *byDue[P]) Push(e any)    { *h = append(*h, e.(*entry[P])) }

func (h *byDue[P]) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return cmp.Or(a.due.Compare(b.due), cmp.Compare(a.number, b.number)) < 0
}

func (h *byDue[P]) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return e
}
