package a

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

type table struct {
	name      string
	misplaced int // want `misplaced is always used with mu: declare it below`

	mu sync.RWMutex
	// A comment does not end the group.
	rows  map[string]int
	list  []int
	count atomic.Int64
	done  chan struct{}

	limit int
}

func newTable() *table {
	t := &table{}
	t.rows = map[string]int{}
	t.addLocked("first")
	return t
}

func (t *table) addLocked(key string)   { t.rows[key]++; t.misplaced++ }
func (t *table) twiceLocked(key string) { t.addLocked(key); t.addLocked(key) }
func (t *table) sizeLocked() int        { return len(t.rows) }
func (t *table) nothingLocked()         {}

func (t *table) unguarded() {
	t.count.Add(int64(t.limit + len(t.name)))
	<-t.done
}

func (t *table) noSuffix() int {
	return len(t.rows) // want `rows is used without mu: lock it, or end the name of noSuffix in Locked`
}

func (t *table) calls(other *sync.Mutex) {
	t.twiceLocked("a") // want `twiceLocked is used without mu`
	t.nothingLocked()  // want `nothingLocked is called without a lock`
	other.Lock()
	t.twiceLocked("a") // want `twiceLocked is used without mu`
	other.Unlock()
	t.mu.Lock()
	t.twiceLocked("a")
	t.mu.Unlock()
	t.list = nil // want `list is used without mu`
	t.list = nil //lockcheck:ignore with a reason
}

func (t *table) readLock() {
	t.mu.RLock()
	defer t.mu.RUnlock()
	_ = t.sizeLocked() + t.rows["a"]
	delete(t.rows, "a") // want `rows needs the write lock of mu`
	t.twiceLocked("a")  // want `twiceLocked needs the write lock of mu`
}

func (t *table) branches(early, sometimes bool) {
	t.mu.Lock()
	if early {
		t.mu.Unlock()
		return
	}
	t.list = nil
	if sometimes {
		t.mu.Unlock()
	}
	t.list = nil // want `list is used without mu`
}

func (t *table) loop() {
	t.mu.Lock()
	for range 3 {
		t.list = nil // want `list is used without mu`
		t.mu.Unlock()
	}
}

func (t *table) literals() func() {
	size := func() int { return len(t.rows) }
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.list = nil }()
	add := t.addLocked
	add("a")
	t.list = slices.DeleteFunc(t.list, func(n int) bool { return n > size() })
	go t.addLocked("a")                           // want `addLocked is used without mu`
	time.AfterFunc(0, func() { t.rows["a"] = 1 }) // want `rows is used without mu`
	return func() { t.list = nil }                // want `list is used without mu`
}

func (t *table) startLocked() {
	go func() { t.list = nil }() // want `list is used without mu`
}

func (t *table) update(f func()) {
	defer t.lock()()
	f()
}

func (t *table) lock() func() {
	t.mu.Lock()
	return t.mu.Unlock
}

func (t *table) callbacks() {
	t.update(func() { t.list = nil })
	t.update(t.nothingLocked)
	t.list = nil // want `list is used without mu`
}

// A wrapper's field is guarded by the mutex of another struct.
type wrapper struct {
	*table
	extra int // want `extra is always used with mu`
}

func (w *wrapper) set() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.extra = 1
}

type box[T any] struct {
	sync.Mutex
	value T
}

func (b *box[T]) get() T {
	b.Lock()
	defer b.Unlock()
	return b.value
}

func peek(b *box[int]) int { return b.value } // want `value is used without Mutex`
