package stacklink

import (
	"slices"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
)

// batchFrames is the number of full super-packets that go to the switch together. Their receiver then wakes once. More
// would leave the CPU's cache before the kernel copies them.
const batchFrames = 8

// A batch collects frames for one call of a link's send. It is for one goroutine at a time.
type batch struct {
	link    *Link
	buf     []byte // memory for frames; if it grows, earlier frames stay in the old one
	frames  [][]byte
	bytes   int
	packets int // on the wire
}

// newBatch returns an empty batch. The caller calls finish.
func (l *Link) newBatch() *batch {
	if b, ok := l.batches.Get().(*batch); ok {
		return b
	}
	return &batch{link: l}
}

// addPacket adds a copy of a packet of the stack. It runs with the endpoint's lock held.
func (b *batch) addPacket(p *stack.PacketBuffer) {
	buf := appendFrame(b.buf, p)
	if blocks := b.link.missingSACK(p); len(blocks) > 0 {
		buf = appendSACK(buf, len(b.buf), p, blocks)
	}
	b.add(b.keep(buf), wirePackets(p))
}

// keep takes the result of appending a frame to b.buf, and returns that frame.
func (b *batch) keep(buf []byte) (frame []byte) {
	frame, b.buf = buf[len(b.buf):], buf
	return frame
}

// add adds a frame, which stands for a number of wire packets.
func (b *batch) add(frame []byte, packets int) {
	b.frames = append(b.frames, slices.Clip(frame))
	b.bytes += len(frame)
	b.packets += packets
}

func (b *batch) isFull() bool { return b.bytes >= batchFrames*pkt.MaxSuper-pkt.MaxSuper/2 }

// send sends the frames, and empties the batch.
func (b *batch) send() {
	if len(b.frames) > 0 {
		b.link.stats.out.Add(uint64(b.packets))
		b.link.send(b.frames)
	}
	clear(b.frames)
	*b = batch{link: b.link, buf: b.buf[:0], frames: b.frames[:0]}
}

// finish sends the remaining frames, and releases the batch.
func (b *batch) finish() {
	b.send()
	b.link.batches.Put(b)
}
