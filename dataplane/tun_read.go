package dataplane

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/uring"
)

const (
	// readSlots is the number of super-packets for which a tunReader has room. Unused
	// room takes no memory.
	readSlots = 64
	// slotStride is not a power of two, because that would put all headers into the
	// same cache sets.
	slotStride = ether.MaxFrame + 232
	// minBatch and maxBatch limit the frames that one system call reads. Fewer are read
	// one by one, since the last reads of a batch find nothing.
	minBatch = 4
	maxBatch = 16
	// bulkBatch is the same for large frames. They are then sent with one system call
	// per source port. More of them would leave the cache before they are sent.
	bulkBatch = 4
)

// A tunReader reads queues of ports into its own memory. It reads one frame per system
// call, or several if many are waiting and the kernel has io_uring.
type tunReader struct {
	ring   *uring.Ring // nil: always one at a time
	slots  [readSlots][]byte
	used   int // slots whose frames are still needed
	taken  int // slots after those, filled by the last read
	batch  int // frames to read next
	frames [][]byte
}

func newTUNReader(ring *uring.Ring) *tunReader {
	r := &tunReader{ring: ring, frames: make([][]byte, 0, maxBatch)}
	mem := make([]byte, readSlots*slotStride)
	for i := range r.slots {
		r.slots[i] = mem[i*slotStride:][:ether.MaxFrame]
	}
	return r
}

// begin starts reading a queue, at first batch frames at a time. The frames read before are no
// longer needed.
func (r *tunReader) begin(batch int) { r.used, r.batch = 0, batch }

// full reports whether there is no room for another frame in this turn.
func (r *tunReader) full() bool { return r.used == readSlots }

// read returns the next frames of a queue, each after its metadata, and the error that
// ended them: [unix.EAGAIN] if the queue is empty. Call release after it.
func (r *tunReader) read(q *tun.Queue) ([][]byte, error) {
	r.frames = r.frames[:0]
	if r.ring == nil || r.batch < minBatch {
		r.taken = 1
		b := r.emptySlot(0)
		n, err := q.Read(b)
		if err == nil {
			r.frames = append(r.frames, b[:n])
		} else if errors.Is(err, unix.EINVAL) { // the kernel has no metadata for this frame, and has dropped it
			return append(r.frames, b[:0]), nil
		}
		return r.frames, err
	}
	r.taken = min(r.batch, readSlots-r.used)
	for i := range r.taken {
		r.ring.PrepRead(q.FD(), r.emptySlot(i))
	}
	var last error
	for i, n := range r.ring.Submit() {
		// A frame may arrive between two reads, so a successful read can follow an
		// empty one.
		if err := n.Err(); err == nil {
			r.frames = append(r.frames, r.slot(i)[:n])
		} else if last == nil || !errors.Is(err, unix.EAGAIN) {
			last = err
		}
	}
	if last == nil || errors.Is(last, unix.EAGAIN) {
		return r.frames, last
	}
	// The error may be that of the ring, for example for lack of memory, not of the
	// device. The next read does without the ring, and shows which.
	if errors.Is(last, unix.EOPNOTSUPP) { // Linux before 6.4
		r.ring = nil
	}
	r.batch = 0
	return r.frames, nil
}

// slot returns the memory for a frame, i slots after those in use.
func (r *tunReader) slot(i int) []byte { return r.slots[r.used+i] }

// emptySlot is slot for a read.
func (r *tunReader) emptySlot(i int) []byte {
	b := r.slot(i)
	ether.Clear(b)
	return b
}

// exchange leaves the memory of a frame of the last read to the caller, and takes spare instead.
func (r *tunReader) exchange(frame, spare []byte) {
	for i := range r.taken {
		if &r.slot(i)[0] == &frame[:1][0] {
			r.slots[r.used+i] = spare
		}
	}
}

// release ends the use of the frames of the last read, or with keep leaves them as
// they are until the turn ends. wire is how many of their bytes left by the
// underlay.
func (r *tunReader) release(wire int, keep bool) {
	if keep {
		r.used += r.taken
	} else {
		r.used = 0
	}
	if bulk(wire, len(r.frames)) {
		r.batch = bulkBatch
	} else {
		r.batch = min(2*r.batch, maxBatch)
	}
}

// bulk reports whether frames with this total size are large.
func bulk(bytes, frames int) bool { return bytes > frames*smallFrame }

// A readHistory is what a worker knows about a port's traffic from its earlier turns.
type readHistory struct {
	turn     uint64    // the last one in which it read the port
	frames   int       // of that turn
	bytes    int       // of these
	sparseAt time.Time // when it last read a packet of a sparse flow beside a bulk flow
}

// expectsOne reports whether the port seems to send one packet at a time. The worker then saves the
// read that finds the queue empty. If more packets wait, the port has an event in the very next turn.
func (h *readHistory) expectsOne(turn uint64) bool { return h.frames == 1 && h.turn+1 != turn }

// firstBatch returns the number of frames to ask for at the start of a turn. A port that has sent several requests or answers
// in its last turn will do so again, and one system call then reads them all.
func (h *readHistory) firstBatch() int {
	if h.frames < 2 || h.bytes > h.frames*maxRequest {
		return 1
	}
	return min(2*h.frames, maxBatch)
}
