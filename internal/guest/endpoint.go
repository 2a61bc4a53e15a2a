package guest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// keyLen is the length of an endpoint's key.
const keyLen = 10

// ErrUnnamed is the error of [Endpoint.Announce] for a guest whose invitation is for single ports.
var ErrUnnamed = cerrdefs.ErrPermissionDenied.WithMessage("the guests of an invitation with --allow can have no names: ask for one without it")

// An Endpoint is an address of the guest on a network. It outlives connections and managers.
type Endpoint struct {
	c         *Client
	key       string // "" for the address of a direct instance
	networkID string
	mtu       int
	multicast bool
	deliver   atomic.Pointer[func(frame []byte, packets int)]
	done      chan struct{}

	// The client's mutex guards these.
	addr  netip.Prefix // set once, before Attach returns
	names []string
	err   error
}

// Attach returns a new endpoint without a name on a network; see [Client.Network].
func (c *Client) Attach(ctx context.Context, network string) (*Endpoint, error) {
	return c.attach(ctx, network, false)
}

// AttachMulticast is like Attach for an endpoint that also gets the frames of [wire.WrapCopy].
func (c *Client) AttachMulticast(ctx context.Context, network string) (*Endpoint, error) {
	return c.attach(ctx, network, true)
}

func (c *Client) attach(ctx context.Context, network string, multicast bool) (*Endpoint, error) {
	snap, err := c.Network(ctx, network)
	if err != nil {
		return nil, err
	}
	e := &Endpoint{
		c: c, key: strings.ToLower(rand.Text()[:keyLen]), networkID: snap.ID, mtu: min(snap.MTU, wire.MTU),
		multicast: multicast && snap.Multicast, done: make(chan struct{}),
	}
	if err := c.addEndpoint(e); err != nil {
		return nil, err
	}
	m, err := c.request(ctx, &wire.Message{Attach: &wire.Attach{Endpoint: e.key, Network: snap.ID, Multicast: e.multicast}})
	if err == nil {
		if m.Attached == nil || !m.Attached.Addr.Addr().Is4() {
			err = fmt.Errorf("%w: no address", wire.ErrProtocol)
		}
	}
	if err != nil {
		e.Close()
		return nil, fmt.Errorf("network %s: %w", snap.Name, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.err != nil {
		return nil, e.err
	}
	e.addr = m.Attached.Addr
	c.indexLocked()
	return e, nil
}

func (c *Client) addEndpoint(e *Endpoint) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.final:
		return c.err
	case len(c.endpoints) >= wire.MaxEndpoints:
		return cerrdefs.ErrResourceExhausted.WithMessage(fmt.Sprintf("a guest can have at most %d addresses: stop a container, a command or an exposed program", wire.MaxEndpoints))
	}
	c.endpoints[e.key] = e
	return nil
}

// indexLocked publishes the endpoints for received packets.
func (c *Client) indexLocked() {
	byAddr := make(map[netip.Addr]*Endpoint, len(c.endpoints))
	for _, e := range c.endpoints {
		byAddr[e.addr.Addr()] = e
	}
	for _, r := range c.replacements {
		for _, e := range r.direct {
			byAddr[e.addr.Addr()] = e
		}
	}
	c.byAddr.Store(&byAddr)
}

func (c *Client) endpointKeys() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.endpoints))
}

// Addr returns the address, with the length of its subnet.
func (e *Endpoint) Addr() netip.Prefix { return e.addr }

// NetworkID returns the ID of the endpoint's network.
func (e *Endpoint) NetworkID() string { return e.networkID }

// MTU returns the MTU for the endpoint's interface. Received packets may be as large as the network's.
func (e *Endpoint) MTU() int { return e.mtu }

// Send is [Client.Send].
func (e *Endpoint) Send(frames [][]byte) { e.c.Send(frames) }

// SetDeliver sets the function that gets the endpoint's packets, as [Client.Send] takes them, with the
// number of their wire packets. It may change the frame and call Send, and must neither keep the frame
// nor block. Two goroutines call it.
func (e *Endpoint) SetDeliver(deliver func(frame []byte, packets int)) { e.deliver.Store(&deliver) }

// Announce sets the endpoint's DNS names. The manager refuses names with dots, and those that a service
// or somebody else has on the network.
func (e *Endpoint) Announce(ctx context.Context, names ...string) error {
	if err := e.Err(); err != nil {
		return err
	}
	attach := e.resumeRequest(slices.Clone(names))
	m, err := e.c.request(ctx, &wire.Message{Attach: attach})
	if err != nil {
		return err
	}
	if m.Attached != nil && m.Attached.Unnamed {
		return ErrUnnamed
	}
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	e.names = attach.Names
	if s := e.c.ready.Load(); s != nil && len(names) > 0 {
		wakeup.Signal(s.suspect) // the keep-alives get more frequent
	}
	return nil
}

func (e *Endpoint) resumeRequest(names []string) *wire.Attach {
	return &wire.Attach{Endpoint: e.key, Network: e.networkID, Resume: true, Names: names, Pings: true, Multicast: e.multicast}
}

// hasNames reports whether an endpoint has a DNS name.
func (c *Client) hasNames() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.endpoints {
		if len(e.names) > 0 {
			return true
		}
	}
	return false
}

// Done returns a channel that is closed when the endpoint is closed or lost: with its network, its
// address or the guest's access.
func (e *Endpoint) Done() <-chan struct{} { return e.done }

// Err returns why Done is closed, or nil.
func (e *Endpoint) Err() error {
	e.c.mu.Lock()
	defer e.c.mu.Unlock()
	return e.err
}

// Close releases the address. It does not wait for the manager.
func (e *Endpoint) Close() { e.end(net.ErrClosed) }

func (e *Endpoint) end(reason error) {
	c := e.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.err != nil {
		return
	}
	c.dropEndpointLocked(e, reason)
	s := c.ready.Load()
	if s == nil || e.key == "" {
		return // the next connection releases it, or the end of its instance
	}
	c.goroutines.Go(func() {
		s.link.Flush(goodbyeTimeout) // its resets and last datagrams
		s.detach(e.key)
	})
}

func (c *Client) dropEndpointLocked(e *Endpoint, reason error) {
	e.err = reason
	close(e.done)
	delete(c.endpoints, e.key)
	c.conns.Forget(e.addr.Addr())
	c.indexLocked()
	for _, r := range c.replacements {
		if r.endpoint == e {
			c.dropReplacementLocked(r, reason)
		}
	}
}

// lose ends what the manager has ended.
func (c *Client) lose(lost *wire.Lost) {
	reason := cerrdefs.ErrUnavailable.WithMessage(wire.Printable(lost.Reason))
	c.log.Warn("the manager has ended an endpoint or a replacement", "error", reason)
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.endpoints[lost.Endpoint]; e != nil {
		c.dropEndpointLocked(e, reason)
	}
	if r := c.replacements[lost.Service]; r != nil {
		c.dropReplacementLocked(r, reason)
	}
}

// resume makes a new connection ready: it waits for the directories, and attaches the endpoints again.
func (c *Client) resume(ctx context.Context, s *session) error {
	waiting, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var all errgroup.Group
	c.mu.Lock()
	for _, e := range c.endpoints {
		if e.addr.IsValid() { // or else Attach repeats its own request
			attach := e.resumeRequest(e.names)
			all.Go(func() error { return e.resume(waiting, s, attach) })
		}
	}
	c.mu.Unlock()
	if err := all.Wait(); err != nil {
		return err
	}
	select {
	case <-s.synced:
	case <-waiting.Done():
		return fmt.Errorf("waiting for the networks of the manager at %s: %w", s.manager, waiting.Err())
	}
	if err := c.resumeInstances(waiting, s); err != nil {
		return err
	}
	c.setReady(s)
	close(s.resumed)
	s.link.Send(c.held.take())
	now := c.endpointKeys()
	for _, key := range s.kept {
		if !slices.Contains(now, key) { // closed or refused meanwhile
			s.detach(key)
		}
	}
	c.resumeReplacements(ctx, s)
	return nil
}

// resume returns an error if another manager may do better. After any other refusal the endpoint is lost.
func (e *Endpoint) resume(ctx context.Context, s *session, attach *wire.Attach) error {
	_, err := s.request(ctx, &wire.Message{Attach: attach})
	if refusal, ok := errors.AsType[*wire.Error](err); !ok || cerrdefs.IsUnavailable(refusal) {
		return err
	}
	e.c.log.Warn("lost an endpoint", "address", e.addr, "error", err)
	e.end(err)
	return nil
}

// detach releases an endpoint's address. If the connection fails, the next hello does.
func (s *session) detach(key string) {
	_ = s.link.Write(&wire.Message{Detach: &wire.Detach{Endpoint: key}})
}
