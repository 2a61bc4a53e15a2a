package endpoint

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/ovnd/ovnd/internal/endpoint/userstack"
	"github.com/ovnd/ovnd/internal/guest"
)

const (
	// drainTimeout limits how long a closing host delivers the data of closed connections.
	drainTimeout = 2 * time.Second
	// idleInterval is how often a retired host checks whether its connections have ended.
	idleInterval = 250 * time.Millisecond
)

// A host is one address on a network, with its stack.
type host struct {
	endpoint *guest.Endpoint
	stack    *userstack.Stack

	ctx     context.Context // ends when the host begins to close
	cancel  context.CancelFunc
	lost    error         // why the endpoint ended by itself; read it after done is closed
	retired chan struct{} // close it to close the host after its last connection
	done    chan struct{} // closed when the address is released
}

// attach returns a host with a new address. It ends with its endpoint, or with the Net.
func (n *Net) attach(ctx context.Context, networkID string) (*host, error) {
	ctx, cancel := n.bound(ctx)
	defer cancel()
	endpoint, err := n.client.Attach(ctx, networkID)
	if err != nil {
		return nil, n.explain(err)
	}
	stack, err := userstack.New(userstack.Config{Addr: endpoint.Addr(), MTU: endpoint.MTU(), Send: n.client.Send})
	if err != nil {
		endpoint.Close()
		return nil, err
	}
	endpoint.SetDeliver(stack.Deliver)
	h := &host{endpoint: endpoint, stack: stack, retired: make(chan struct{}), done: make(chan struct{})}
	h.ctx, h.cancel = context.WithCancel(n.ctx)
	if !n.start(func() { n.runHost(h) }) {
		n.runHost(h) // closes it at once
		return nil, net.ErrClosed
	}
	return h, nil
}

// explain replaces err if the cause is that the networks can no longer be used.
func (n *Net) explain(err error) error {
	if cause := n.err(); cause != nil {
		return cause
	}
	return err
}

// runHost waits for the end of h, and releases its stack and address.
func (n *Net) runHost(h *host) {
	defer close(h.done)
	n.drops.add(h.stack)
	defer n.drops.retire(h.stack)
	lost := h.wait()
	h.lost = lost
	h.cancel()
	if lost != nil {
		n.log.Warn("address lost", "address", h.stack.Addr(), "error", lost)
		h.stack.CloseWithError(fmt.Errorf("address %s is lost: %w", h.stack.Addr(), lost))
	} else if n.client.Status().Manager != "" {
		ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
		h.stack.Drain(ctx)
		cancel()
	}
	h.stack.Close()
	h.endpoint.Close()
}

// wait returns when the host should close. It returns an error if the endpoint is lost.
func (h *host) wait() error {
	retired := h.retired
	var check <-chan time.Time
	for {
		select {
		case <-h.endpoint.Done():
			if err := h.endpoint.Err(); !errors.Is(err, net.ErrClosed) {
				return err
			}
			return nil // the client was closed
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

// sharedHost returns the host from which the guest dials on a network. It attaches at the first
// call, and again after the address was lost.
func (n *Net) sharedHost(ctx context.Context, networkID string) (*host, error) {
	if h := n.attached(networkID); h.usable() {
		return h, nil
	}
	// The attachment continues if this caller gives up: others may wait for it.
	result := n.attaching.DoChan(networkID, func() (any, error) { return n.attachShared(networkID) })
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

func (n *Net) attached(networkID string) *host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.shared[networkID]
}

func (n *Net) attachShared(networkID string) (*host, error) {
	if h := n.attached(networkID); h.usable() {
		return h, nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	h, err := n.attach(ctx, networkID)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, old := range n.shared {
		if !old.usable() {
			delete(n.shared, id) // its network may be gone for good
		}
	}
	n.shared[networkID] = h
	return h, nil
}
