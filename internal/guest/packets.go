package guest

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// Limits of heldPackets: frames, and the bytes of one.
const (
	maxHeld      = 64
	maxHeldFrame = 2 << 10
)

// Send sends super-packets of the guest's endpoints, each after its virtio metadata. It neither blocks
// nor keeps them.
func (c *Client) Send(frames [][]byte) {
	for _, frame := range frames {
		c.conns.Sent(frame)
	}
	if s := c.ready.Load(); s != nil {
		s.noteActivity()
		s.link.Send(frames)
		return
	}
	for _, frame := range frames {
		if dropped := c.held.add(frame); dropped != nil {
			c.counters.Drop(wire.DropDisconnected, wire.CountPackets(dropped))
		}
	}
	wakeup.Signal(c.retry)
}

// Enqueue is like Send for a worker of a switch, which calls Flush at the end of its turn if the result is true.
func (c *Client) Enqueue(frame []byte, _ int) (flush bool) {
	s := c.ready.Load()
	if s == nil {
		c.Send([][]byte{frame})
		return false
	}
	c.conns.Sent(frame)
	s.noteActivity()
	return s.link.Hold(frame)
}

// Flush sends the packets of Enqueue. An earlier session sends them when it ends.
func (c *Client) Flush() {
	if s := c.ready.Load(); s != nil {
		s.link.Release()
	}
}

// deliver passes a received super-packet to its endpoint.
func (c *Client) deliver(frame []byte, packets int) {
	_, dst := wire.Addrs(frame)
	if e := (*c.byAddr.Load())[dst]; e != nil {
		if deliver := e.deliver.Load(); deliver != nil {
			c.conns.Received(frame)
			(*deliver)(frame, packets)
			return
		}
	}
	c.counters.Drop(wire.DropNoEndpoint, packets)
}

// showConnections lets a new manager see the idle TCP connections too, so that it can reset them when the
// guest's access ends. It repeats that, because the peers' nodes may not know yet where the guest is.
func (s *session) showConnections(ctx context.Context) {
	s.reportOpened()
	for _, pause := range []time.Duration{0, 2 * time.Second, 20 * time.Second} {
		if !backoff.Sleep(ctx, pause) {
			return
		}
		frames := s.c.conns.KeepAlives()
		if len(frames) == 0 {
			return
		}
		s.link.Send(frames)
	}
}

// reportOpened tells a new manager which connections the guest has opened, because the manager has missed their SYNs.
func (s *session) reportOpened() {
	var opened []wire.Connection
	for _, f := range s.c.conns.Flows() {
		if f.Opener() == flowtrack.Local {
			opened = append(opened, wire.Connection{From: f.Local, To: f.Remote})
		}
	}
	for some := range slices.Chunk(opened, wire.MaxOpened) {
		_ = s.link.Write(&wire.Message{Opened: some}) // the next session repeats it
	}
}

// heldPackets keeps the latest small packets while there is no connection. TCP's retransmissions among
// them resume its connections at once, instead of after their backoff.
type heldPackets struct {
	mu     sync.Mutex
	frames [][]byte
}

// add keeps a copy of a frame. It returns the frame that had to go instead, or nil.
func (h *heldPackets) add(frame []byte) (dropped []byte) {
	if len(frame) > maxHeldFrame {
		return frame
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.frames) == maxHeld {
		dropped, h.frames = h.frames[0], h.frames[1:]
	}
	h.frames = append(h.frames, slices.Clone(frame))
	return dropped
}

func (h *heldPackets) take() [][]byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	frames := h.frames
	h.frames = nil
	return frames
}
