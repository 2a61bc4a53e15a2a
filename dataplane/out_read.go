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

// A queueTurn is what a worker has done in one turn of a queue.
type queueTurn struct {
	frames int
	copies int // of multicast frames
	cost   int // in bytes for the underlay; see localShare
}

func (t *queueTurn) isOver() bool { return t.frames+t.copies >= turnPackets || t.cost >= turnBytes }

// readQueue reads queue i of a port, at first batch frames at once, until it is empty or its turn ends. It returns the
// number of frames. With expectsOne a small frame ends the turn.
func (w *worker) readQueue(e *entry, i, batch int, expectsOne bool) int {
	q := e.port.queues[i]
	w.tunReader.begin(batch)
	var turn queueTurn
	for !turn.isOver() && !w.tunReader.full() {
		frames, err := w.tunReader.read(q)
		e = cmp.Or(w.sw.entryOf(e.port), e) // after the read, so that it is not older than the packets
		bytes, isBulk := w.forwardFrames(e, frames, &turn)
		if err != nil {
			w.stopReading(e, q, err)
			break
		}
		if expectsOne && turn.frames == 1 && bytes <= maxRequest {
			break
		}
		if isBulk && turn.cost >= turnBytes {
			w.startBacklog(e.port, i)
		}
	}
	return turn.frames
}

// forwardFrames forwards the frames of one read. It returns their size, and whether large ones have left by the underlay.
func (w *worker) forwardFrames(e *entry, frames [][]byte, turn *queueTurn) (bytes int, isBulk bool) {
	accepted, copies := w.tunWriter.accepted, w.copies
	for _, memory := range frames {
		frame, macs := w.unframe(e, memory)
		if frame == nil {
			continue
		}
		if e.port.cfg.Host.IsAborting() {
			frame = w.abort(e.port, frame)
		}
		if max(turn.cost, bytes, len(frame)) > sparseFrame {
			w.classify(e.port, frame)
		}
		w.forward(e, frame, macs)
		bytes += len(frame)
	}
	local := int(w.tunWriter.accepted - accepted)
	if isBulk = bulk(bytes-local, len(frames)); isBulk {
		w.tunWriter.flush() // small packets need not wait for more bulk data
	}
	w.tunReader.release(bytes-local, !w.tunWriter.empty())
	w.readBytes += bytes
	turn.frames += len(frames)
	turn.copies += w.copies - copies
	turn.cost += bytes - local + local/localShare
	return bytes, isBulk
}

// stopReading removes a queue whose device no longer exists, for example because its
// network namespace was removed: epoll would report it for ever. An empty queue stays.
func (w *worker) stopReading(e *entry, q *tun.Queue, err error) {
	if !errors.Is(err, unix.EAGAIN) {
		w.unwatch(q)
		w.sw.log.Info("a port's device is gone", "port", e.port.cfg.Name, "error", err)
	}
}
