package stacklink

import (
	"sort"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/stacklink/congestion"
)

// A sendBuffer has a reference to each packet of the stack that is not acknowledged. The packets
// share their data with gVisor's send buffer, whose size is therefore the limit.
type sendBuffer struct {
	chunks []chunk
	first  int    // chunks before it are released
	end    uint32 // the sequence number after the last chunk
	fin    bool   // the last sequence number is a FIN
}

type chunk struct {
	congestion.Range
	packet *stack.PacketBuffer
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
	if len(b.chunks) == cap(b.chunks) && b.first >= len(b.chunks)/2 {
		n := copy(b.chunks, b.chunks[b.first:])
		clear(b.chunks[n:])
		b.chunks, b.first = b.chunks[:n], 0
	}
	b.chunks = append(b.chunks, chunk{r, p.IncRef()})
	b.end = r.End
	b.fin = int(r.End-r.Start) > p.Data().Size()
}

// release drops the packets before ack.
func (b *sendBuffer) release(ack uint32) {
	for ; !b.empty() && !congestion.Before(ack, b.chunks[b.first].End); b.first++ {
		b.chunks[b.first].packet.DecRef()
		b.chunks[b.first].packet = nil
	}
}

// appendTo appends the data of r to dst.
func (b *sendBuffer) appendTo(dst []byte, r congestion.Range) []byte {
	chunks := b.chunks[b.first:]
	i := sort.Search(len(chunks), func(i int) bool { return congestion.Before(r.Start, chunks[i].End) })
	for ; i < len(chunks) && r.Start != r.End; i++ {
		c := chunks[i]
		size := min(r.End-r.Start, c.End-r.Start)
		dst = appendData(dst, c.packet, int(r.Start-c.Start), int(size))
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
