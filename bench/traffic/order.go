package traffic

import "encoding/binary"

// maxTracked is the number of flows whose order a sink checks.
const maxTracked = 1 << 12

// A tracker checks the sequence numbers of UDP flows.
type tracker map[flowKey]uint64 // next sequence number

type flowKey struct{ run, flow uint32 }

// see records a datagram. It reports whether the datagram is out of order: it
// arrived after one with a higher number, or twice.
func (t *tracker) see(b []byte) (disordered bool) {
	key := flowKey{binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:])}
	seq := binary.BigEndian.Uint64(b[8:])
	next, known := (*t)[key]
	if seq < next {
		return true
	}
	needsReset := *t == nil || len(*t) >= maxTracked
	if !known && needsReset {
		*t = make(tracker) // drop the flows of earlier runs
	}
	(*t)[key] = seq + 1
	return false
}
