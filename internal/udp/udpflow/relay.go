package udpflow

import (
	"context"
	"sync"
	"syscall"

	"github.com/ovnd/ovnd/dataplane/drops"
)

// This file relays datagrams between clients and their destinations, on every system: for
// egress, published ports, forwards, SOCKS and guests.
//
// The caller receives its clients' datagrams, and passes each to the [RelayFlow] of its key. A flow has a connection to
// the destination, whose answers it passes to the client. Package datagram moves the datagrams in batches.

// A RelayEntry is a pointer to a [RelayFlow], or to a struct that embeds one.
type RelayEntry interface {
	Flow
	flow() *RelayFlow
}

// A Relay runs the flows of a table. All methods are safe for concurrent use.
type Relay[K comparable, F RelayEntry] struct {
	*Table[K, F]
	drops  *drops.Counters
	ctx    context.Context // of dials
	cancel context.CancelFunc
	dials  sync.WaitGroup

	mu      sync.Mutex // orders the start of a dial and the end of Stop
	stopped bool
}

// NewRelay returns a relay without flows, which the caller must close. ctx is for [RelayFlow.Dial]. overflow
// counts the answers that the kernel drops at the flows' sockets, and may be nil.
func NewRelay[K comparable, F RelayEntry](ctx context.Context, limits Config[K], overflow *drops.Counters) *Relay[K, F] {
	r := &Relay[K, F]{Table: NewShared[K, F](limits), drops: overflow}
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r
}

// Flow returns the flow of key. For a new key, it starts the flow that open returns. [Table.GetOrOpen] has the rules
// for open, and the errors.
func (r *Relay[K, F]) Flow(key K, open func() (F, error)) (F, error) {
	entry, isNew, err := r.GetOrOpen(key, func() (F, error) {
		entry, err := open()
		if err == nil {
			f := entry.flow()
			f.relay, f.remove = r, func() { r.Remove(key, entry) }
			if f.End == nil {
				f.ctx, f.cancel = context.WithCancel(r.ctx)
			}
		}
		return entry, err
	})
	if isNew {
		entry.flow().start()
	}
	return entry, err
}

// background runs a dial in a goroutine.
func (r *Relay[K, F]) background(dial func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped { // Close may be waiting already, and the dial fails at once
		go dial()
		return
	}
	r.dials.Go(dial)
}

// watchSocket counts the drops of a flow's socket until stop is called.
func (r *Relay[K, F]) watchSocket(socket syscall.Conn) (stop func()) {
	UseSockets(r.Table)
	return r.drops.WatchSocket(drops.SocketOverflow, socket)
}

// Stop ends all flows, and refuses new ones. It does not wait for their dials.
func (r *Relay[K, F]) Stop() {
	r.cancel()
	r.Table.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
}

// Close is Stop, and waits for the dials.
func (r *Relay[K, F]) Close() {
	r.Stop()
	r.dials.Wait()
}
