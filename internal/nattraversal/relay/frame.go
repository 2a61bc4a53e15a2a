package relay

import (
	"encoding/binary"
	"net/netip"
)

// A frame is length (2), kind (1), address (16), payload. The length counts all that
// follows it. The node that opened the connection writes the packet's destination into the
// address; the other writes its source.
const (
	lengthLen  = 2
	headerLen  = lengthLen + 1 + 16
	maxPayload = 9216
	welcomeLen = 16 + 2 + 1 + 1
)

// The upper half of the kind of a client's packet counts how often relays have returned it.
const (
	attempt     Kind = 0x10
	attempts    Kind = 0x70
	maxAttempts      = 7
)

// Kinds of frames between the two ends of a connection. The address of absent is the
// destination that a returned packet had; its payload is the packet's kind and payload.
const (
	hello   Kind = 0x80 + iota // the client's address in gossip
	welcome                    // the server's address in gossip; payload of welcomeMessage
	ping                       // payload: 8 bytes
	pong                       // payload of the ping
	absent                     // a packet that the server cannot deliver

	// These go only to an end that has said that it knows them.
	present   // to a manager; payload: addresses of the sender's clients, 16 bytes each
	gone      // to a manager: the address is no longer that of a client
	onward    // from a manager, for the client with the address; payload: kind, source, packet
	duplicate // payload 1: another running node has the receiver's certificate; 0: no longer
)

// appendHeader appends the header of a frame with a payload of n bytes.
func appendHeader(b []byte, kind Kind, addr netip.Addr, n int) []byte {
	b = binary.BigEndian.AppendUint16(b, uint16(headerLen-lengthLen+n))
	b = append(b, byte(kind))
	a := [16]byte{}
	if addr.IsValid() {
		a = addr.As16()
	}
	return append(b, a[:]...)
}

// parseHeader returns the kind and address of a frame and the length of its payload.
func parseHeader(b []byte) (kind Kind, addr netip.Addr, n int, ok bool) {
	n = int(binary.BigEndian.Uint16(b)) - (headerLen - lengthLen)
	return Kind(b[lengthLen]), netip.AddrFrom16([16]byte(b[lengthLen+1 : headerLen])).Unmap(), n, n >= 0 && n <= maxPayload+1
}

// welcomeMessage is the server's answer to hello.
type welcomeMessage struct {
	seen     netip.AddrPort // source address of the client's connection
	accepted bool           // whether others find the client by the address that it announced
	features features
}

// features is a set of facts about a server.
type features uint8

const (
	featureExtended features = 1 << iota // always set, or 0.12 would not ask it to dial back
	featureNoRelay                       // it forwards no packets of other nodes
)

func (m welcomeMessage) encode() []byte {
	a := m.seen.Addr().As16()
	b := binary.BigEndian.AppendUint16(a[:], m.seen.Port())
	if m.accepted {
		return append(b, 1, byte(m.features))
	}
	return append(b, 0, byte(m.features))
}

func parseWelcome(b []byte) (m welcomeMessage, ok bool) {
	if len(b) < welcomeLen {
		return m, false
	}
	addr := netip.AddrFrom16([16]byte(b[:16])).Unmap()
	return welcomeMessage{seen: netip.AddrPortFrom(addr, binary.BigEndian.Uint16(b[16:])), accepted: b[18] == 1, features: features(b[19])}, true
}

// helloMessage is the payload of hello.
type helloMessage struct {
	instance uint64    // tells the processes that use one certificate apart; 0: unknown
	dialBack *DialBack // nil: none is wanted
}

const (
	instanceLen = 8
	dialBackLen = 16 + 2 + 2 + NonceLen
)

func (m helloMessage) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, m.instance)
	if d := m.dialBack; d != nil {
		a := d.Addr.As16()
		b = binary.BigEndian.AppendUint16(append(b, a[:]...), d.GossipPort)
		b = append(binary.BigEndian.AppendUint16(b, d.DataPort), d.Nonce[:]...)
	}
	return b
}

func parseHello(b []byte) (m helloMessage) {
	if len(b) < instanceLen {
		return m
	}
	m.instance = binary.BigEndian.Uint64(b)
	b = b[instanceLen:]
	if len(b) >= dialBackLen {
		m.dialBack = &DialBack{
			Addr:       netip.AddrFrom16([16]byte(b)).Unmap(),
			GossipPort: binary.BigEndian.Uint16(b[16:]),
			DataPort:   binary.BigEndian.Uint16(b[18:]),
			Nonce:      [NonceLen]byte(b[20:]),
		}
	}
	return m
}

// appendFrame appends a frame with its payload.
func appendFrame(b []byte, kind Kind, addr netip.Addr, payload []byte) []byte {
	return append(appendHeader(b, kind, addr, len(payload)), payload...)
}
