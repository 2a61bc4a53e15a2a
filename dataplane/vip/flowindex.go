package vip

import (
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A key identifies one direction of a flow: its Tag is the direction. The local end is the port's sandbox.
type key = flowtrack.Key

// Tags of keys.
const (
	inward uint16 = iota
	outward
)

// outKeyOf returns the key of the packets from a client.
func outKeyOf(protocol uint8, client, to netip.AddrPort) key {
	k := flowtrack.KeyOf(protocol, client, to)
	k.Tag = outward
	return k
}

// An index is a hash table of flows by both of their keys. Readers take no lock.
// There is one writer at a time, which changes a chain by a single pointer.
type index struct {
	buckets []atomic.Pointer[entry]
	entries int // used by writers only
}

// An entry is one key of a flow.
type entry struct {
	key  key
	hash uint32
	flow *flow
	next atomic.Pointer[entry]
}

const minBuckets = 256

func newIndex(buckets int) *index { return &index{buckets: make([]atomic.Pointer[entry], buckets)} }

func (x *index) bucket(hash uint32) *atomic.Pointer[entry] {
	return &x.buckets[hash&uint32(len(x.buckets)-1)]
}

// find returns the flow with the key k, or nil. x may be nil.
func (x *index) find(k *key, hash uint32) *flow {
	if x == nil {
		return nil
	}
	for e := x.bucket(hash).Load(); e != nil; e = e.next.Load() {
		if e.hash == hash && e.key == *k {
			return e.flow
		}
	}
	return nil
}

// add adds f with the key k, before other flows with that key.
func (x *index) add(k key, hash uint32, f *flow) {
	b := x.bucket(hash)
	e := &entry{key: k, hash: hash, flow: f}
	e.next.Store(b.Load())
	b.Store(e)
	x.entries++
}

// remove removes f from the key k.
func (x *index) remove(k *key, hash uint32, f *flow) {
	at := x.bucket(hash)
	for e := at.Load(); e != nil; e = at.Load() {
		if e.flow == f && e.key == *k {
			at.Store(e.next.Load()) // e.next stays for readers that are at e
			x.entries--
			return
		}
		at = &e.next
	}
}

// grown returns x, or a copy with more buckets if x is full. Readers of the old index
// still find all of its flows.
func (x *index) grown() *index {
	if x.entries < len(x.buckets) {
		return x
	}
	next := newIndex(4 * len(x.buckets))
	for i := range x.buckets {
		for e := x.buckets[i].Load(); e != nil; e = e.next.Load() {
			next.add(e.key, e.hash, e.flow)
		}
	}
	return next
}

// each calls f once for every flow. x may be nil.
func (x *index) each(f func(*flow)) {
	if x == nil {
		return
	}
	for i := range x.buckets {
		for e := x.buckets[i].Load(); e != nil; e = e.next.Load() {
			if e.key.Tag == inward { // a retired flow has no other key
				f(e.flow)
			}
		}
	}
}
