package endpoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/netstack/userstack"
)

const (
	// drainTimeout limits how long a closing host delivers the data of closed connections.
	drainTimeout = 2 * time.Second
	// idleInterval is how often a retired host checks whether its connections have ended.
	idleInterval = 250 * time.Millisecond
)

// errAddressLost ends the connections of a host whose address the swarm has taken back.
var errAddressLost = errors.New("is lost")

// A host is a [Host] with a portable stack on a port.
type host struct {
	stacks *Stacks
	port   Port
	stack  *userstack.Stack

	ctx     context.Context // ends when the host begins to close
	cancel  context.CancelFunc
	lost    error         // why the port ended by itself; read it after done is closed
	retired chan struct{} // when this is closed, the host closes after its last connection
	done    chan struct{} // closed when the address is released
}

// attach returns a host with a new address.
func (s *Stacks) attach(ctx context.Context, networkID string) (*host, error) {
	port, err := s.newPort(ctx, networkID)
	if err != nil {
		return nil, cmp.Or(s.err(), err)
	}
	return s.newHost(port)
}

// newHost starts a stack on port. The host ends with the port, or with s.
func (s *Stacks) newHost(port Port) (*host, error) {
	stack, err := userstack.New(userstack.Config{Addr: port.Addr(), MTU: port.MTU(), Send: port.Send})
	if err != nil {
		port.Close()
		return nil, err
	}
	port.SetDeliver(stack.Deliver)
	h := &host{stacks: s, port: port, stack: stack, retired: make(chan struct{}), done: make(chan struct{})}
	h.ctx, h.cancel = context.WithCancel(s.ctx)
	if !s.start(h) {
		s.runHost(h) // closes it at once
		return nil, net.ErrClosed
	}
	return h, nil
}

// Addr implements [Host].
func (h *host) Addr() netip.Addr { return h.stack.Addr() }

// Ping implements [Host]. VIPs do not answer.
func (h *host) Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	return h.stack.Ping(ctx, to, size)
}

// start runs h in a goroutine that Close waits for. It returns false after Close.
func (s *Stacks) start(h *host) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.hosts[h] = true
	s.work.Go(func() { s.runHost(h) })
	return true
}

// runHost waits for the end of h, and releases its stack and address.
func (s *Stacks) runHost(h *host) {
	defer close(h.done)
	lost := h.wait()
	h.lost = lost
	h.cancel()
	if lost != nil {
		s.log.Warn("address lost", "address", h.stack.Addr(), "error", lost)
		h.stack.CloseWithError(fmt.Errorf("address %s %w: %w", h.stack.Addr(), errAddressLost, lost))
	} else if s.link.Connected() {
		ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
		h.stack.Drain(ctx)
		cancel()
	}
	h.stack.Close()
	h.port.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.hosts, h)
	h.addDrops(s.drops)
}

func (h *host) addDrops(total map[string]uint64) {
	for reason, n := range h.stack.Drops() {
		total["stack_"+reason] += n
	}
}

// wait returns when the host should close. It returns an error if the port is lost.
func (h *host) wait() error {
	retired := h.retired
	var check <-chan time.Time
	for {
		select {
		case <-h.port.Done():
			if err := h.port.Err(); !errors.Is(err, net.ErrClosed) {
				return err
			}
			return nil // the link was closed
		case <-h.ctx.Done():
			return nil
		case <-retired:
			retired = nil
		case <-check:
		}
		if h.stack.Idle() {
			return nil
		}
		check = time.After(idleInterval)
	}
}

// close closes the host, and waits until its address is released.
func (h *host) close() {
	h.cancel()
	<-h.done
}

// usable reports whether h exists and has not begun to close.
func (h *host) usable() bool { return h != nil && h.ctx.Err() == nil }

// sharedHost returns the host from which programs dial on a network. It attaches at the first
// call, and again after the address was lost.
func (s *Stacks) sharedHost(ctx context.Context, networkID string) (*host, error) {
	if h := s.attached(networkID); h.usable() {
		return h, nil
	}
	// The attachment continues if this caller gives up, because other callers may wait for it.
	result := s.attaching.DoChan(networkID, func() (any, error) { return s.attachShared(networkID) })
	select {
	case r := <-result:
		if r.Err != nil {
			return nil, r.Err
		}
		return r.Val.(*host), nil
	case <-ctx.Done():
		return nil, userstack.ContextError(ctx)
	}
}

func (s *Stacks) attached(networkID string) *host {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shared[networkID]
}

func (s *Stacks) attachShared(networkID string) (*host, error) {
	if h := s.attached(networkID); h.usable() {
		return h, nil
	}
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	h, err := s.attach(ctx, networkID)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, old := range s.shared {
		if !old.usable() {
			delete(s.shared, id) // its network may be gone for good
		}
	}
	s.shared[networkID] = h
	return h, nil
}
