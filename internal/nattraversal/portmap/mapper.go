package portmap

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"
)

// A mapper asks one router by one protocol. Its methods are called one after the other.
type mapper interface {
	name() string
	// probe finds out whether the router speaks the protocol. It maps nothing.
	probe(ctx context.Context) error
	// mapPort maps a port of the router, the given one if that is free, or renews the mapping.
	mapPort(ctx context.Context, external uint16) (lease, error)
	// check returns an error if the router may have lost the mapping to external.
	check(ctx context.Context, external netip.AddrPort) error
	unmap(ctx context.Context, external netip.AddrPort) error
}

var (
	errRestarted    = errors.New("the router has restarted")
	errOtherAddress = errors.New("the router has another external address")
)

const (
	// wantedLease is how long a mapping shall last without renewal.
	wantedLease = 2 * time.Hour
	// shortestLease keeps a router from asking for renewals in quick succession.
	shortestLease = 20 * time.Second
)

// A lease is a mapping as the router granted it.
type lease struct {
	external netip.AddrPort
	lifetime time.Duration
}

// newLease checks what a router answered.
func newLease(external netip.AddrPort, lifetime time.Duration) (lease, error) {
	if a := external.Addr(); !a.Is4() || a.IsUnspecified() || a.IsMulticast() || external.Port() == 0 {
		return lease{}, fmt.Errorf("the router answered with the unusable external address %v: it may be offline", external)
	}
	return lease{external, min(max(lifetime, shortestLease), wantedLease)}, nil
}

// mapFirst probes all mappers at the same time, and maps the port with the first one of the list
// that works. After patience it no longer waits for mappers that have not answered.
func mapFirst(ctx context.Context, mappers []mapper, patience time.Duration, external uint16) (mapper, lease, error) {
	type answer struct {
		i   int
		err error
	}
	ctx, cancel := context.WithCancel(ctx)
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	answers := make(chan answer, len(mappers))
	for i, m := range mappers {
		probes.Go(func() { answers <- answer{i, m.probe(ctx)} })
	}
	const pending, able, unable = 0, 1, 2
	state := make([]int, len(mappers))
	impatient := time.After(patience)
	hurry := false
	var errs []error
	failed := func(i int, err error) {
		state[i] = unable
		errs = append(errs, fmt.Errorf("%s: %w", mappers[i].name(), err))
	}
	for len(errs) < len(mappers) {
		next := -1
		for i, s := range state {
			awaited := s == pending && !hurry
			if s == able || awaited {
				next = i
				break
			}
		}
		if next >= 0 && state[next] == able {
			l, err := mappers[next].mapPort(ctx, external)
			if err == nil {
				return mappers[next], l, nil
			}
			failed(next, err)
			continue
		}
		select {
		case a := <-answers:
			if a.err != nil {
				failed(a.i, a.err)
			} else {
				state[a.i] = able
			}
		case <-impatient:
			hurry = true
		}
	}
	return nil, lease{}, errors.Join(errs...)
}
