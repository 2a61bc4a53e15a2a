package flowlog

import "sync/atomic"

// A Delivery counts the datagrams of a new UDP flow that the switch has not passed on. Many servers never answer, so
// silence alone does not show that a flow has failed. Its methods are safe for concurrent use, and do nothing if it is nil.
type Delivery struct {
	sent    int32        // guarded by table.mu
	stopped atomic.Int32 // of the sent datagrams
}

// Stop records that the switch has dropped the datagram, or has put it in a queue.
func (d *Delivery) Stop() {
	if d != nil {
		d.stopped.Add(1)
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
