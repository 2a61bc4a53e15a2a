package directory

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A Store contains the current snapshot of each network that this node has joined.
// Reading takes no lock. All methods are safe for concurrent use. Only package
// discovery calls Publish and Remove.
type Store struct {
	networks atomic.Pointer[map[string]*Snapshot] // updates replace the whole map

	mu   sync.Mutex // one writer at a time; guards subs
	subs map[*subscription]struct{}
}

// NewStore returns an empty store.
func NewStore() *Store {
	s := &Store{subs: make(map[*subscription]struct{})}
	s.networks.Store(&map[string]*Snapshot{})
	return s
}

// Load returns the current snapshot of the network, nil if this node has not
// joined it.
func (s *Store) Load(networkID string) *Snapshot {
	return (*s.networks.Load())[networkID]
}

// Networks returns the current snapshots of all networks, sorted by rank and name.
func (s *Store) Networks() []*Snapshot {
	return slices.SortedFunc(maps.Values(*s.networks.Load()), func(a, b *Snapshot) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
}

// Publish makes snap the current snapshot of its network. The caller must not
// change snap or anything that it points to afterwards.
func (s *Store) Publish(snap *Snapshot) {
	s.replace(snap.ID, snap)
}

// Remove removes a network that this node has left.
func (s *Store) Remove(networkID string) {
	s.replace(networkID, nil)
}

func (s *Store) replace(id string, snap *Snapshot) {
	s.mu.Lock()
	defer s.mu.Unlock()

	next := maps.Clone(*s.networks.Load())
	if snap != nil {
		next[id] = snap
	} else if _, ok := next[id]; ok {
		delete(next, id)
	} else {
		return
	}
	s.networks.Store(&next)
	for sub := range s.subs {
		sub.add(id)
	}
}

// Subscribe returns a channel that receives the ID of each network that was changed or
// removed, starting with all existing networks. Changes are merged: a slow subscriber
// gets the ID once, however many versions were published in the meantime, and gets the
// newest from Load. Publishers never wait for subscribers. cancel ends the subscription
// and closes the channel.
func (s *Store) Subscribe() (changes <-chan string, cancel func()) {
	sub := &subscription{
		out:  make(chan string),
		wake: make(chan struct{}, 1),
		done: make(chan struct{}),
	}

	s.mu.Lock()
	for _, snap := range s.Networks() {
		sub.add(snap.ID)
	}
	s.subs[sub] = struct{}{}
	s.mu.Unlock()

	go sub.deliver()
	return sub.out, sync.OnceFunc(func() {
		s.mu.Lock()
		delete(s.subs, sub)
		s.mu.Unlock()
		close(sub.done)
	})
}

// A subscription queues IDs for one subscriber. The queue contains each network at most
// once, which limits its length.
type subscription struct {
	out  chan string
	wake chan struct{} // has an element if the queue is not empty
	done chan struct{}

	mu      sync.Mutex
	pending []string
}

// add queues id for the subscriber. It does not block.
func (s *subscription) add(id string) {
	s.mu.Lock()
	if !slices.Contains(s.pending, id) {
		s.pending = append(s.pending, id)
	}
	s.mu.Unlock()

	wakeup.Signal(s.wake)
}

func (s *subscription) next() (id string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pending) == 0 {
		return "", false
	}
	id = s.pending[0]
	s.pending = slices.Delete(s.pending, 0, 1)
	return id, true
}

// deliver sends the queued IDs, oldest first, until done is closed.
func (s *subscription) deliver() {
	defer close(s.out)
	for {
		id, ok := s.next()
		if !ok {
			select {
			case <-s.wake:
				continue
			case <-s.done:
				return
			}
		}
		select {
		case s.out <- id:
		case <-s.done:
			return
		}
	}
}
