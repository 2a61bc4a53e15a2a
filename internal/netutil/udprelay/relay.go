// Package udprelay relays datagrams between clients and their destinations, on every system: for
// egress, published ports, forwards, SOCKS and guests.
//
// The caller receives its clients' datagrams, and passes each to the [Flow] of its key. A flow has
// a connected socket to the destination, and a goroutine that forwards the answers. Package udpflow
// has the limits and timeouts.
package udprelay

import (
	"context"
	"sync"

	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
)

// MaxDatagram4 is the largest UDP payload in IPv4, in bytes.
const MaxDatagram4 = 65507

// An Entry is a pointer to a [Flow], or to a struct that embeds one.
type Entry interface {
	udpflow.Flow
	flow() *Flow
}

// A Relay runs the flows of a table. All methods are safe for concurrent use.
type Relay[K comparable, F Entry] struct {
	*udpflow.Table[K, F]
	drops  *drops.Counters
	ctx    context.Context // of dials and the expiry
	cancel context.CancelFunc
	expiry sync.Once // starts its goroutine with the first flow
	work   sync.WaitGroup
}

// New returns a relay without flows, which the caller must close. ctx is for [Flow.Dial]. overflow
// counts the answers that the kernel drops at the flows' sockets, and may be nil.
func New[K comparable, F Entry](ctx context.Context, limits udpflow.Config[K], overflow *drops.Counters) *Relay[K, F] {
	r := &Relay[K, F]{Table: udpflow.NewTable[K, F](limits), drops: overflow}
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r
}

// Flow returns the flow of key. If there is none, it starts the one that open returns. The rules for
// open and the errors are those of [udpflow.Table.GetOrOpen].
func (r *Relay[K, F]) Flow(key K, open func() (F, error)) (F, error) {
	entry, _, err := r.GetOrOpen(key, func() (F, error) {
		entry, err := open()
		if err == nil {
			r.start(key, entry) // under the table's lock, so that nothing starts after Close
		}
		return entry, err
	})
	return entry, err
}

func (r *Relay[K, F]) start(key K, entry F) {
	f := entry.flow()
	ctx := f.init(r.ctx, r.drops, func() { r.Remove(key, entry) })
	r.work.Go(func() {
		f.run(ctx)
		entry.Close()
		if f.Ended != nil {
			f.Ended()
		}
	})
	r.expiry.Do(func() { r.work.Go(func() { r.ExpireUntil(r.ctx.Done()) }) })
}

// Close ends all flows, refuses new ones, and waits for the goroutines.
func (r *Relay[K, F]) Close() {
	r.cancel()
	r.Table.Close()
	r.work.Wait()
}
