package dataplane

import (
	"time"

	"github.com/ovnd/ovnd/dataplane/udp"
)

// This file has the first step of the inbound path (in.go): the turn of a socket.

// spreadTimeout is how long flows stay on spare sockets after the last turn with bulk data.
const spreadTimeout = 100 * time.Millisecond

// sockets are those that a worker receives from: one, and perhaps spare ones (see [udp.Underlay.Spread]).
type sockets struct {
	all      []*udp.Receiver
	isSpread bool
	lastBulk time.Time
	dropped  uint64 // by the first, when flows were last spread or gathered
}

// readSocket receives from the underlay until no packets are waiting or the turn is over. It returns their size.
func (w *worker) readSocket() (bytes int) {
	w.tx.flush() // packets from queues need not wait for packets from the underlay
	w.exchange.interrupt()
	w.readBytes = 0
	for calls, more := 0, w.in.recv != nil; more && calls < turnReceives && bytes < turnBytes; calls++ {
		var n int
		n, more = w.in.receive()
		bytes += n
	}
	if bytes >= bulkRun {
		w.poller.Bulk()
	}
	return bytes
}

// steer spreads flows over the spare sockets when bulk data has overflowed the first one, and gathers them afterwards.
func (w *worker) steer(turn int) {
	switch s, isBulk := &w.sockets, turn >= turnBytes/2; {
	case len(s.all) == 1:
	case isBulk:
		if s.lastBulk = time.Now(); !s.isSpread && s.all[0].Dropped() != s.dropped {
			w.moveFlows(s.all[:1])
		}
	case s.isSpread && time.Since(s.lastBulk) > spreadTimeout:
		w.moveFlows(s.all[1:])
	}
}

// moveFlows spreads or gathers the flows. It reads the sockets that they leave, so that later packets do not overtake.
func (w *worker) moveFlows(from []*udp.Receiver) {
	s := &w.sockets
	s.isSpread, s.dropped = !s.isSpread, s.all[0].Dropped()
	w.sw.under.Spread(s.isSpread)
	for _, w.in.recv = range from {
		for range 2 * smallBuffer / turnBytes { // the kernel doubles a buffer's size
			w.readSocket()
		}
	}
	w.in.recv = s.all[0]
}
