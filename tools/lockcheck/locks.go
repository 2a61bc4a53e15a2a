package main

import (
	"go/types"
	"maps"
	"slices"
	"strings"
)

// A mode says how a mutex is held. The zero mode is: not at all.
type mode int

const (
	read mode = iota + 1
	write
)

// locks is a set of mutexes, by their fields or variables. A set is never changed.
type locks map[*types.Var]mode

// union returns the locks of either set, in the stronger mode.
func (a locks) union(b locks) locks {
	out := make(locks, len(a)+len(b))
	maps.Copy(out, a)
	for mu, m := range b {
		out[mu] = max(out[mu], m)
	}
	return out
}

// intersect returns the locks of both sets, in the weaker mode.
func (a locks) intersect(b locks) locks {
	out := make(locks)
	for mu, m := range a {
		if b[mu] != 0 {
			out[mu] = min(m, b[mu])
		}
	}
	return out
}

// without returns the locks that b lacks, or has in a weaker mode.
func (a locks) without(b locks) locks {
	out := maps.Clone(a)
	maps.DeleteFunc(out, func(mu *types.Var, m mode) bool { return b[mu] >= m })
	return out
}

func (a locks) String() string {
	names := make([]string, 0, len(a))
	for mu := range a {
		names = append(names, mu.Name())
	}
	slices.Sort(names)
	return strings.Join(names, " and ")
}

// A summary is what callers have to know about a function.
type summary struct {
	needs    locks         // of a function that ends in Locked
	acquires locks         // still held when it returns
	calls    map[int]locks // by the index of a parameter that is a function: held when that is called
}

func (s *summary) equal(o *summary) bool {
	return o != nil && maps.Equal(s.needs, o.needs) && maps.Equal(s.acquires, o.acquires) &&
		maps.EqualFunc(s.calls, o.calls, maps.Equal)
}
