package dataplane

import (
	"cmp"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/tun"
)

// This file has the first step of the outbound path (out.go): the turn of a port's queue.

// readPort gives a turn to queue i of the port in a slot. The port may have been closed since the
// event.
func (w *worker) readPort(slot, i int) {
	t := w.sw.table.Load()
	if slot >= len(t.ports) || t.ports[slot].port == nil || i >= len(t.ports[slot].port.queues) {
		return
	}
	e := &t.ports[slot]
	if w.backlog.isOf(e.port, i) {
		return // it has its turn in serveBacklog
	}
	history := &e.port.writers[w.shard].history
	before := w.readBytes
	frames := w.readQueue(e, i, history.firstBatch(), history.expectsOne(w.turn))
	if frames == 0 {
		return
	}
	history.turn, history.frames, history.bytes = w.turn, frames, w.readBytes-before
	w.exchange.record(queueID{slot, i}, frames)
	w.tunWriter.flush()
}

// readQueue reads queue i of a port, at first batch frames at once, until it is empty or its turn ends. It returns the
// number of frames. With expectsOne a small frame ends the turn.
func (w *worker) readQueue(e *entry, i, batch int, expectsOne bool) (packets int) {
	q := e.port.queues[i]
	w.tunReader.begin(batch)
	for sent, copies := 0, w.copies; packets+w.copies-copies < turnPackets && sent < turnBytes && !w.tunReader.full(); {
		frames, err := w.tunReader.read(q)
		e = cmp.Or(w.sw.entryOf(e.port), e) // after the read, so that it is not older than the packets
		bytes, before := 0, w.tunWriter.accepted
		for _, memory := range frames {
			frame, macs := w.unframe(e, memory)
			if frame == nil {
				continue
			}
			if max(sent, bytes, len(frame)) > sparseFrame {
				w.classify(e.port, frame)
			}
			w.forward(e, frame, macs)
			bytes += len(frame)
		}
		wire := bytes - int(w.tunWriter.accepted-before)
		if bulk(wire, len(frames)) {
			w.tunWriter.flush() // small packets need not wait for more bulk data
		}
		w.tunReader.release(wire, !w.tunWriter.empty())
		packets += len(frames)
		sent += wire + (bytes-wire)/localShare
		w.readBytes += bytes
		switch {
		case err != nil:
			w.stopReading(e, q, err)
			return packets
		case expectsOne && packets == 1 && bytes <= maxRequest:
			return packets
		case sent >= turnBytes && bulk(wire, len(frames)):
			w.startBacklog(e.port, i)
		}
	}
	return packets
}

// stopReading removes a queue whose device no longer exists, for example because its
// network namespace was removed: epoll would report it for ever. An empty queue stays.
func (w *worker) stopReading(e *entry, q *tun.Queue, err error) {
	if !errors.Is(err, unix.EAGAIN) {
		w.unwatch(q)
		w.sw.log.Info("a port's device is gone", "port", e.port.cfg.Name, "error", err)
	}
}
