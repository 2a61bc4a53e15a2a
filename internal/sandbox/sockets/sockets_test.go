package sockets

import (
	"context"
	"errors"
	"net/netip"
	"testing"
)

// A pool without sockets returns the reason, and does not request sockets repeatedly.
func TestPoolWithoutSockets(t *testing.T) {
	from := netip.MustParseAddrPort("10.0.0.1:0")
	gone := errors.New("gone")
	var p *Pool
	asked := 0
	p = NewPool(func() error { asked++; return p.Add(nil) }, nil)
	if _, err := p.Take(t.Context(), from); !errors.Is(err, ErrNoDescriptors) || asked != 1 {
		t.Errorf("no descriptors: asked %d times, error %v, want once and %v", asked, err, ErrNoDescriptors)
	}
	if _, err := NewPool(func() error { return gone }, nil).Take(t.Context(), from); !errors.Is(err, gone) {
		t.Errorf("nobody to ask: error %v, want %v", err, gone)
	}
	p = NewPool(func() error { return p.Add([]int{-1}) }, nil)
	if _, err := p.Take(t.Context(), from); !errors.Is(err, ErrNone) {
		t.Errorf("a descriptor that is no socket: error %v, want %v", err, ErrNone)
	}
	if _, err := p.Take(t.Context(), netip.MustParseAddrPort("[2001:db8::1]:0")); !errors.Is(err, ErrNone) {
		t.Errorf("IPv6: error %v, want %v", err, ErrNone)
	}
}

// Take does not wait for a request that blocks, if its context has ended.
func TestTakeWithoutWaiting(t *testing.T) {
	asked, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	p := NewPool(func() error { close(asked); <-release; return nil }, nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := p.Take(ctx, netip.MustParseAddrPort("10.0.0.1:0")); !errors.Is(err, context.Canceled) {
		t.Errorf("error %v, want %v", err, context.Canceled)
	}
	<-asked
}
