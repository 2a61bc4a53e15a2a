package fault

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/packet/netem"
)

const (
	// Max limits the faults of a node. A table has a bit for each.
	Max = 64
	// Lease is how long a node keeps a fault that its manager does not renew.
	Lease = 5 * time.Second
)

// Applied is a node's answer to a manager that lends it a fault. Nodes of different versions exchange it as JSON.
type Applied struct {
	// New is set if the node did not have the fault.
	New bool
	// Idle is set if nothing on the node matches an end. For a new fault it also means that no match has ended there recently.
	Idle bool
	// Counts begin when the node gets the fault.
	Counts netem.FaultCounts
}

// A Set has the faults of a node. All methods are safe for concurrent use.
type Set struct {
	install func([]*Fault)

	mu      sync.Mutex
	faults  []*Fault             // replaced, never changed
	leases  map[string]*lease    // by the fault's ID
	watcher func([]*Fault) error // may be nil
}

// A lease is the time for which a node keeps a fault.
type lease struct {
	fault *Fault
	until time.Time
	timer *time.Timer
}

// NewSet returns an empty set. install gets the faults after each change, and returns when they are in force.
func NewSet(install func([]*Fault)) *Set {
	return &Set{install: install, leases: make(map[string]*lease)}
}

// Watch calls watcher with the faults, now and after each change. If watcher returns an error, the new fault is refused.
// watcher replaces the function of an earlier call, and may be nil.
func (s *Set) Watch(watcher func([]*Fault) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watcher = watcher
	return s.tellLocked(s.faults)
}

func (s *Set) tellLocked(faults []*Fault) error {
	if s.watcher == nil {
		return nil
	}
	return s.watcher(faults)
}

// Put adds a fault for the duration of a [Lease]. If the set has a fault with the same ID, Put renews that fault's lease.
// It returns the fault that is in force.
func (s *Set) Put(f *Fault) (inForce *Fault, isNew bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.leases[f.ID]; l != nil {
		l.until = time.Now().Add(Lease)
		l.timer.Reset(Lease)
		return l.fault, false, nil
	}
	if len(s.faults) == Max {
		return nil, false, fmt.Errorf("it has %d faults already: end some of them", Max)
	}
	faults := append(slices.Clone(s.faults), f)
	if err := s.tellLocked(faults); err != nil {
		return nil, false, err
	}
	s.faults = faults
	s.install(s.faults)
	s.leases[f.ID] = &lease{fault: f, until: time.Now().Add(Lease), timer: time.AfterFunc(Lease, func() { s.expire(f.ID) })}
	return f, true, nil
}

// expire ends a fault, unless its lease was renewed after the timer had fired.
func (s *Set) expire(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.leases[id]; l != nil && !time.Now().Before(l.until) {
		s.removeLocked(id)
	}
}

// Remove ends a fault, if the set has it.
func (s *Set) Remove(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.leases[id] != nil {
		s.removeLocked(id)
	}
}

func (s *Set) removeLocked(id string) {
	s.leases[id].timer.Stop()
	delete(s.leases, id)
	s.faults = slices.DeleteFunc(slices.Clone(s.faults), func(f *Fault) bool { return f.ID == id })
	s.install(s.faults)
	_ = s.tellLocked(s.faults) // the watcher has already accepted each remaining fault
}

// List returns the faults, oldest first.
func (s *Set) List() (list []netem.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.faults {
		list = append(list, f.Fault)
	}
	return list
}
