package flowlog

import "sync/atomic"

// A Delivery counts the datagrams of a new or failing UDP flow that the switch has not passed on. Many servers never answer, so
// silence alone does not show that a flow has failed. Its methods are safe for concurrent use, and do nothing if it is nil.
type Delivery struct {
	sent       int32        // guarded by table.mu
	stopped    atomic.Int32 // of the sent datagrams
	awaitsPeer atomic.Bool
}

// Stop records that the switch has dropped the datagram, or has put it in a queue.
func (d *Delivery) Stop() {
	if d != nil {
		d.stopped.Add(1)
	}
}

// AwaitPeer records that the stopped datagram waits for an ARP answer or a session. It may go on after its port has closed.
func (d *Delivery) AwaitPeer() {
	if d != nil {
		d.awaitsPeer.Store(true)
	}
}

// Resume records that the datagram has left its queue, and goes on.
func (d *Delivery) Resume() {
	if d != nil {
		d.stopped.Add(-1)
	}
}

// isFailing reports whether most datagrams were stopped. A lossy line alone does not make a flow fail.
func (d *Delivery) isFailing() bool { return d.stopped.Load() > d.sent/2 }

// hasRecovered reports whether most datagrams since its last call were passed on.
func (d *Delivery) hasRecovered() bool {
	recovered := d.sent > 0 && !d.isFailing()
	d.sent = 0
	d.stopped.Store(0)
	return recovered
}
