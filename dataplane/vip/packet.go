package vip

import (
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A packet is a super-packet, or its first piece.
type packet struct{ flowtrack.Parsed }

// locate parses the packet after its metadata, and reports whether it is valid.
func (p *packet) locate(frame []byte) bool {
	if len(frame) <= pkt.MetaLen || !p.Parse(frame[pkt.MetaLen:]) {
		return false
	}
	p.readMeta(frame)
	return true
}

// readMeta reads from the metadata whether the transport checksum is partial. The
// metadata may also mean the checksum of an inner header, if there is a tunnel in
// the sandbox.
func (p *packet) readMeta(frame []byte) {
	if frame[0]&pkt.NeedsChecksum == 0 {
		return
	}
	m := pkt.ParseMeta(frame)
	p.Partial = int(m.CsumStart) == p.Transport && int(m.CsumOffset) == flowtrack.ChecksumOffset(p.Protocol)
}
