package pkt

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// Linux retransmits several segments with an urgent byte as one super-packet.
func TestSplitKeepsUrgentByte(t *testing.T) {
	meta, frame := super(false, true, make([]byte, 3500), 1000)
	whole := encap.TCP(frame[MetaLen+int(meta.CsumStart):])
	whole.SetFlags(whole.Flags() | encap.TCPFlagURG)
	binary.BigEndian.PutUint16(whole[urgentPointerOffset:], 2000)
	var pointers []uint16
	for _, wire := range split(t, frame, nil) {
		if segment := encap.TCP(wire[meta.CsumStart:]); segment.Flags()&encap.TCPFlagURG != 0 {
			pointers = append(pointers, binary.BigEndian.Uint16(segment[urgentPointerOffset:]))
		}
	}
	if want := []uint16{2000, 1000}; !slices.Equal(pointers, want) {
		t.Errorf("urgent pointers %v, want %v", pointers, want)
	}
}
