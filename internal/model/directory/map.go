package directory

import (
	"encoding/binary"
	"hash/maphash"
	"iter"
	"math/bits"
	"math/rand/v2"
	"net/netip"
	"slices"
)

// A Map is an immutable hash table. Versions share their equal parts. So the cost of a
// changed copy, and of comparing two versions ([Map.Changes]), depends on the size of
// the change and not on that of the table. The zero Map is empty. Reading takes no lock
// and does not allocate.
//
// The table consists of pages of buckets. A change copies the bucket, its page and the
// list of pages.
type Map[K Key, V any] struct {
	pages []*page[K, V]
	bits  uint8 // number of bits of the hash that select a bucket
	n     int
}

// A Key is a valid key type of a Map.
type Key interface{ netip.Addr | string }

// Pages and buckets are immutable once they are part of a Map.
type (
	page[K Key, V any]   [pageSize]bucket[K, V]
	bucket[K Key, V any] []slot[K, V]
)

type slot[K Key, V any] struct {
	key   K
	value V
}

const (
	pageBits = 7
	pageSize = 1 << pageBits // buckets
	// full is the average number of entries per bucket at which the table doubles. It
	// is halved at an eighth of that.
	full = 4
)

// Keys come from other nodes. Random seeds prevent those from filling a single bucket.
var (
	seed      = maphash.MakeSeed()
	addrSeeds = [2]uint64{rand.Uint64() | 1, rand.Uint64()}
)

func hashOf[K Key](key K) uint64 {
	switch k := any(key).(type) {
	case netip.Addr:
		return hashAddr(k)
	case string:
		return maphash.String(seed, k)
	}
	panic("directory: a type of key without a hash")
}

func hashAddr(a netip.Addr) uint64 {
	var upper, lower uint64
	if a.Is4() {
		b := a.As4() // As16 takes five times as long
		lower = uint64(binary.BigEndian.Uint32(b[:]))
	} else {
		b := a.As16()
		upper, lower = binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:])
	}
	hi, lo := bits.Mul64(upper^addrSeeds[0], lower^addrSeeds[1])
	return (hi ^ lo) * 0x9e3779b97f4a7c15 // mix the lower bits into the upper ones, which select the bucket
}

// place returns the page and the bucket of key. m must not be empty.
func (m *Map[K, V]) place(key K) (page, bucket int) {
	i := int(hashOf(key) >> (64 - m.bits))
	return i >> pageBits, i & (pageSize - 1)
}

// Len returns the number of entries.
func (m *Map[K, V]) Len() int { return m.n }

// Get returns the value of key. ok is false if there is none.
func (m *Map[K, V]) Get(key K) (value V, ok bool) {
	if m.n == 0 {
		return value, false
	}
	i := hashOf(key) >> (64 - m.bits)
	b := m.pages[i>>pageBits][i&(pageSize-1)]
	for i := range b {
		if b[i].key == key {
			return b[i].value, true
		}
	}
	return value, false
}

// At returns the value of key, or the zero value if there is none.
func (m *Map[K, V]) At(key K) V {
	value, _ := m.Get(key)
	return value
}

// All returns the entries, in no order.
func (m *Map[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		for _, page := range m.pages {
			for _, b := range page[:] {
				for i := range b {
					if !yield(b[i].key, b[i].value) {
						return
					}
				}
			}
		}
	}
}

// Values returns the values, in no order.
func (m *Map[K, V]) Values() iter.Seq[V] {
	return func(yield func(V) bool) {
		for _, v := range m.All() {
			if !yield(v) {
				return
			}
		}
	}
}

// With returns a copy of m in which key has this value. For several changes an [Editor]
// is cheaper.
func (m *Map[K, V]) With(key K, value V) Map[K, V] {
	e := m.Edit()
	e.Set(key, value)
	return e.Map()
}

// Without returns a copy of m without key.
func (m *Map[K, V]) Without(key K) Map[K, V] {
	e := m.Edit()
	e.Delete(key)
	return e.Map()
}

// MapOf returns a Map with the entries of a Go map.
func MapOf[K Key, V any](entries map[K]V) Map[K, V] {
	e := NewEditor[K, V](len(entries))
	for key, value := range entries {
		e.Set(key, value)
	}
	return e.Map()
}

// Changes returns the keys that only one of the two tables has, and those whose values
// are not the same, each once. It skips the pages and buckets that both tables share.
func (m *Map[K, V]) Changes(old *Map[K, V], same func(a, b V) bool) iter.Seq[K] {
	return func(yield func(K) bool) {
		if m.bits != old.bits || len(m.pages) != len(old.pages) {
			changesOfAll(m, old, same, yield)
			return
		}
		for p, page := range m.pages {
			if page == old.pages[p] {
				continue
			}
			for i, b := range page[:] {
				if !b.changes(old.pages[p][i], same, yield) {
					return
				}
			}
		}
	}
}

func (b bucket[K, V]) changes(old bucket[K, V], same func(a, b V) bool, yield func(K) bool) bool {
	if len(b) == len(old) {
		if len(b) == 0 || &b[0] == &old[0] {
			return true
		}
	}
	for _, s := range b {
		i := old.index(s.key)
		changed := i < 0 || !same(s.value, old[i].value)
		if changed && !yield(s.key) {
			return false
		}
	}
	for _, s := range old {
		if b.index(s.key) < 0 && !yield(s.key) {
			return false
		}
	}
	return true
}

// changesOfAll is Changes for two tables of different sizes.
func changesOfAll[K Key, V any](m, old *Map[K, V], same func(a, b V) bool, yield func(K) bool) {
	for key, value := range m.All() {
		was, ok := old.Get(key)
		changed := !ok || !same(value, was)
		if changed && !yield(key) {
			return
		}
	}
	for key := range old.All() {
		if _, ok := m.Get(key); !ok && !yield(key) {
			return
		}
	}
}

func (b bucket[K, V]) index(key K) int {
	for i := range b {
		if b[i].key == key {
			return i
		}
	}
	return -1
}

// An Editor creates a changed copy of a Map. It is not safe for concurrent use.
type Editor[K Key, V any] struct {
	m     Map[K, V]
	pages bool   // the list of pages was copied and may be changed
	own   []bool // by page: it was copied and may be changed
}

// NewEditor returns an editor for an empty Map that will get about n entries.
func NewEditor[K Key, V any](n int) *Editor[K, V] {
	e := new(Editor[K, V])
	e.resize(bitsFor(n))
	return e
}

// Edit returns an editor of a copy of m.
func (m *Map[K, V]) Edit() *Editor[K, V] { return &Editor[K, V]{m: *m} }

// Map returns the copy in its present state. The editor stays usable.
func (e *Editor[K, V]) Map() Map[K, V] {
	e.pages, e.own = false, nil
	return e.m
}

// Get returns the present value of key. ok is false if there is none.
func (e *Editor[K, V]) Get(key K) (V, bool) { return e.m.Get(key) }

// Set sets the value of key.
func (e *Editor[K, V]) Set(key K, value V) {
	if len(e.m.pages) == 0 {
		e.resize(0)
	} else if e.m.n >= full<<e.m.bits {
		e.resize(e.m.bits + 1)
	}
	page, at := e.m.place(key)
	e.makeOwn(page)
	b := &e.m.pages[page][at]
	if i := b.index(key); i >= 0 {
		*b = slices.Clone(*b)
		(*b)[i].value = value
		return
	}
	grown := make(bucket[K, V], len(*b)+1)
	copy(grown, *b)
	grown[len(*b)] = slot[K, V]{key, value}
	*b = grown
	e.m.n++
}

// Delete removes key, if it is there.
func (e *Editor[K, V]) Delete(key K) {
	if e.m.n == 0 {
		return
	}
	page, at := e.m.place(key)
	b := e.m.pages[page][at]
	i := b.index(key)
	if i < 0 {
		return
	}
	e.makeOwn(page)
	e.m.pages[page][at] = slices.Concat(b[:i], b[i+1:])
	e.m.n--
	if e.m.bits > 0 && e.m.n < full<<e.m.bits/8 {
		e.resize(e.m.bits - 1)
	}
}

// makeOwn copies a page before its first change.
func (e *Editor[K, V]) makeOwn(page int) {
	if !e.pages {
		e.m.pages, e.pages = slices.Clone(e.m.pages), true
		e.own = make([]bool, len(e.m.pages))
	}
	if !e.own[page] {
		copied := *e.m.pages[page]
		e.m.pages[page], e.own[page] = &copied, true
	}
}

// bitsFor returns the size of a table for n entries.
func bitsFor(n int) uint8 { return uint8(bits.Len(uint(max(n-1, 0) / full))) }

// resize rebuilds the table with twice or half as many buckets. Spread over the changes
// that led to it, the cost is small.
func (e *Editor[K, V]) resize(to uint8) {
	old := e.m
	e.m = Map[K, V]{bits: to, n: old.n}
	e.m.pages = make([]*page[K, V], max(1<<to>>pageBits, 1))
	e.pages, e.own = true, make([]bool, len(e.m.pages))
	for i := range e.m.pages {
		e.m.pages[i], e.own[i] = new(page[K, V]), true
	}
	for key, value := range old.All() {
		page, at := e.m.place(key)
		e.m.pages[page][at] = append(e.m.pages[page][at], slot[K, V]{key, value})
	}
}
