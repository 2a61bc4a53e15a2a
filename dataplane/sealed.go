package dataplane

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
)

// This file writes and reads what is sealed on encrypted networks; the protocol is
// described in docs/contributing/protocol.md. Datagrams begin with a clear header (package
// crypto), followed by the sealed part:
//
//	| VNI 3 | flags 1 | Ethernet 14 | inner IP packet | tag 16 |
const (
	shimLen   = 4                                 // VNI and flags
	shimFlags = 3                                 // offset of the flags
	innerAt   = shimLen + encap.EthernetHeaderLen // offset of the inner packet, once opened
	// sealedPrefix is the number of bytes before the inner packet in a datagram.
	sealedPrefix = crypto.HeaderLen + innerAt

	// flagPartial is set if the inner transport checksum is only the sum of the
	// pseudo-header: the authentication tag protects the rest.
	flagPartial = 0x01
)

// This line compiles only if both packages agree on the size of an encrypted datagram.
var _ [0]struct{} = [encap.SealedOverhead - sealedPrefix - crypto.TagLen]struct{}{}

// addSealed queues a packet for the node p.to.via.node, to be sealed by session.
func (t *transmitter) addSealed(p *packet, session *crypto.Session) {
	var prefix [sealedPrefix]byte
	shim := prefix[crypto.HeaderLen:]
	binary.BigEndian.PutUint32(shim, uint32(p.net.snap.VNI)<<8)
	// The MSS of a SYN may be changed, which needs a complete checksum.
	if !isSYN(p.ip) && p.plan.LeavePartial() {
		shim[shimFlags] |= flagPartial
	}
	encap.PutEthernet(shim[shimLen:], p.to.mac, p.src, p.ip.EtherType())
	to := p.to.via.node
	key := batch{net: p.net, traffic: to.traffic, node: to, session: session, extra: encap.SealedOverhead}
	if path := to.path.Load(); path != nil && path.mode.Load() != modeNative {
		key.path = path
		key.to, key.relayed = path.next(session)
	} else {
		key.to = to.addrFor(session, t.sw.cfg.PeerPort)
	}
	t.enqueue(&key, prefix[:], p)
}

// seal seals every datagram of b in place. It reports false if the session must not
// seal any more.
func (b *batch) seal() bool {
	counter, ok := b.session.Reserve(b.count)
	if !ok {
		return false
	}
	b.session.Seal(b.buf[:b.n], b.size, counter)
	return true
}

// sessionRun returns how many bytes at the start of b belong to datagrams of one
// session, which can be opened together. All datagrams in b have size bytes, except for
// the last.
func sessionRun(b []byte, size int) int {
	n := 0
	for n < min(len(b), crypto.MaxOpened*size) {
		d := b[n:min(n+size, len(b))]
		if kind, ok := crypto.ParseType(d); !ok || kind != crypto.Transport || crypto.Index(d) != crypto.Index(b) {
			break
		}
		n += len(d)
	}
	return n
}

// parseSealed parses the shim of a decrypted datagram. partial is true if the inner
// transport checksum is partial.
func parseSealed(b []byte) (vni encap.VNI, frame []byte, partial, ok bool) {
	if len(b) < shimLen || b[shimFlags]&^flagPartial != 0 {
		return 0, nil, false, false
	}
	return encap.VNI(binary.BigEndian.Uint32(b) >> 8), b[shimLen:], b[shimFlags]&flagPartial != 0, true
}
