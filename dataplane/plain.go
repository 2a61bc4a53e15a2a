package dataplane

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
)

// Only this file writes and reads VXLAN headers, so all clear-text packets leave
// through it. It cannot send packets of an encrypted network: its destinations are
// VTEPs, while routes of encrypted networks contain a node.

// plainPrefix is the number of bytes before the inner packet in a VXLAN datagram.
const plainPrefix = encap.PlainOverhead

// addPlain queues a packet for the VTEP p.to.via.vtep.
func (t *transmitter) addPlain(p *packet) {
	var prefix [plainPrefix]byte
	putPlainPrefix(prefix[:], p.net, p.to.mac, p.src, p.ip.EtherType())
	vtep := p.to.via.vtep
	key := batch{net: p.net, to: vtep.addr, traffic: vtep.traffic, extra: plainPrefix}
	t.enqueue(&key, prefix[:], p)
}

func putPlainPrefix(b []byte, n *network, dst, src encap.MAC, etherType uint16) {
	encap.PutVXLAN(b, n.snap.VNI)
	encap.PutEthernet(b[encap.VXLANHeaderLen:], dst, src, etherType)
}

// originate sends an ARP or ND packet of this node's own, the first n bytes of
// t.frame, at once.
func (t *transmitter) originate(net *network, to *plainPeer, n int) {
	l := &net.ledgers[t.shard]
	l.originated.add(1, n-plainPrefix)
	_, err := t.sender.SendFlows(to.addr, 0, t.frame[:n], n, encap.ECNNotECT, 0)
	if err != nil {
		l.drop(sendDrop(err), 1)
		return
	}
	l.wireOut.add(1, n-plainPrefix)
	t.sw.tapSent(to.addr, t.frame[:n], n)
	to.traffic[t.shard].out.add(1, n-plainPrefix)
}

// etherTypeProbe marks a VXLAN frame that carries a sealed message about paths. It is IEEE's first local experimental type.
const etherTypeProbe = 0x88b5

// probeMAC is the source and the destination of such a frame.
var probeMAC = encap.MAC{0x02, 'o', 'v', 'n', 'd', 0}

// wrapProbe returns a sealed message inside VXLAN, so that a path treats it like the packets of a plain network.
func wrapProbe(vni encap.VNI, sealed []byte) []byte {
	b := make([]byte, plainPrefix, plainPrefix+len(sealed))
	encap.PutVXLAN(b, vni)
	encap.PutEthernet(b[encap.VXLANHeaderLen:], probeMAC, probeMAC, etherTypeProbe)
	return append(b, sealed...)
}

// unwrapProbe returns the sealed message in a frame of wrapProbe.
func unwrapProbe(frame []byte) (sealed []byte, ok bool) {
	const etherTypeAt = encap.EthernetHeaderLen - 2
	if len(frame) < encap.EthernetHeaderLen || binary.BigEndian.Uint16(frame[etherTypeAt:]) != etherTypeProbe {
		return nil, false
	}
	sealed = frame[encap.EthernetHeaderLen:]
	kind, ok := crypto.ParseType(sealed)
	return sealed, ok && kind == crypto.Transport && encap.MAC(frame) == probeMAC
}

// parsePlain reads the VXLAN header of a datagram. err is [encap.ErrReserved] if
// reserved bits are set; vni and frame are valid then too.
func parsePlain(b []byte) (vni encap.VNI, frame []byte, err error) {
	return encap.ParseVXLAN(b, encap.ReservedDrop)
}
