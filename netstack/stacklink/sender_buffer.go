package stacklink

import (
	"sort"
	"sync"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/congestion"
)

// A sendBuffer has the data that is not acknowledged: references to packets of the stack, which share their data with
// gVisor's send buffer, and direct data. The size of that buffer limits both.
type sendBuffer struct {
	chunks []chunk
	first  int    // chunks before it are released
	end    uint32 // the sequence number after the last chunk
	fin    bool   // the last sequence number is a FIN
}

// A chunk is a packet of the stack, or direct data for at most one frame.
type chunk struct {
	congestion.Range
	packet *stack.PacketBuffer

	memory  *[chunkMemory]byte // of direct data
	payload []byte             // in memory, after headRoom
}

const (
	// headRoom is the most bytes that a frame has before its payload.
	headRoom    = pkt.MetaLen + encap.IPv6HeaderLen + templateTCPLen
	chunkMemory = headRoom + pkt.MaxIP
)

var chunkPool = sync.Pool{New: func() any { return new([chunkMemory]byte) }}

// newChunk returns a chunk for size bytes of direct data.
func newChunk(size int) chunk {
	memory := chunkPool.Get().(*[chunkMemory]byte)
	return chunk{memory: memory, payload: memory[headRoom:][:size]}
}

// frame writes the headers before the direct data, and returns both.
func (c *chunk) frame(h *template) []byte {
	at := headRoom - (pkt.MetaLen + h.ipLen + templateTCPLen)
	h.appendTo(c.memory[at:at])
	return c.memory[at : headRoom+len(c.payload)]
}

func (c *chunk) release() {
	if c.packet != nil {
		c.packet.DecRef()
	} else {
		chunkPool.Put(c.memory)
	}
	*c = chunk{}
}

// sequenceOf returns the sequence numbers of a TCP segment without SYN.
func sequenceOf(p *stack.PacketBuffer) congestion.Range {
	segment := encap.TCP(p.TransportHeader().Slice())
	r := congestion.Range{Start: segment.Seq(), End: segment.Seq() + uint32(p.Data().Size())}
	if segment.Flags()&encap.TCPFlagFIN != 0 {
		r.End++
	}
	return r
}

func (b *sendBuffer) empty() bool { return b.first == len(b.chunks) }

// add keeps p, whose sequence numbers r begin at or before the buffer's end.
func (b *sendBuffer) add(p *stack.PacketBuffer, r congestion.Range) {
	b.push(chunk{Range: r, packet: p.IncRef()})
	b.fin = int(r.End-r.Start) > p.Data().Size()
}

// addDirect takes over a chunk of direct data. A small one joins the previous chunk if it fits, so that the buffer takes
// at most twice the memory of its data.
func (b *sendBuffer) addDirect(c chunk) {
	size := len(c.payload)
	if !b.empty() && size < chunkMemory/2 {
		if last := &b.chunks[len(b.chunks)-1]; size <= cap(last.payload)-len(last.payload) {
			b.end += uint32(size)
			last.End, last.payload = b.end, append(last.payload, c.payload...)
			c.release()
			return
		}
	}
	c.Range = congestion.Range{Start: b.end, End: b.end + uint32(size)}
	b.push(c)
}

func (b *sendBuffer) push(c chunk) {
	if len(b.chunks) == cap(b.chunks) && b.first >= len(b.chunks)/2 {
		n := copy(b.chunks, b.chunks[b.first:])
		clear(b.chunks[n:])
		b.chunks, b.first = b.chunks[:n], 0
	}
	b.chunks, b.end = append(b.chunks, c), c.End
}

// release drops the chunks before ack.
func (b *sendBuffer) release(ack uint32) {
	for ; !b.empty() && !congestion.Before(ack, b.chunks[b.first].End); b.first++ {
		b.chunks[b.first].release()
	}
}

// from returns the chunks that end after a sequence number.
func (b *sendBuffer) from(seq uint32) []chunk {
	chunks := b.chunks[b.first:]
	return chunks[sort.Search(len(chunks), func(i int) bool { return congestion.Before(seq, chunks[i].End) }):]
}

// nextFrame returns where a frame with the new data from seq on ends at the latest. If that data is in a chunk of direct
// data, the frame ends with the chunk, so that later frames need no copy. whole is that chunk if it begins at seq.
func (b *sendBuffer) nextFrame(seq uint32) (end uint32, whole *chunk) {
	chunks := b.from(seq)
	if len(chunks) == 0 || chunks[0].packet != nil {
		return b.end, nil
	}
	if chunks[0].Start == seq {
		whole = &chunks[0]
	}
	return chunks[0].End, whole
}

// appendTo appends the data of r to dst.
func (b *sendBuffer) appendTo(dst []byte, r congestion.Range) []byte {
	for _, c := range b.from(r.Start) {
		if r.Start == r.End {
			break
		}
		offset, size := int(r.Start-c.Start), min(r.End-r.Start, c.End-r.Start)
		if c.packet != nil {
			dst = appendData(dst, c.packet, offset, int(size))
		} else {
			dst = append(dst, c.payload[offset:][:size]...)
		}
		r.Start += size
	}
	return dst
}

// appendData appends at most size bytes of p's payload, from an offset.
func appendData(dst []byte, p *stack.PacketBuffer, offset, size int) []byte {
	views, skip := p.AsViewList()
	skip += p.HeaderSize() + offset
	for v := views.Front(); v != nil && size > 0; v = v.Next() {
		data := v.AsSlice()
		if skip >= len(data) {
			skip -= len(data)
			continue
		}
		data = data[skip:min(len(data), skip+size)]
		dst = append(dst, data...)
		size -= len(data)
		skip = 0
	}
	return dst
}

// flags returns the TCP flags of a segment with the sequence numbers r.
func (b *sendBuffer) flags(r congestion.Range) uint16 {
	switch {
	case r.Start == r.End:
		return encap.TCPFlagACK
	case b.fin && r.End == b.end:
		return encap.TCPFlagACK | encap.TCPFlagPSH | encap.TCPFlagFIN
	}
	return encap.TCPFlagACK | encap.TCPFlagPSH
}
