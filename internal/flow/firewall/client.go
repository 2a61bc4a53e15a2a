package firewall

import (
	"bytes"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/encap"
)

// A load balancer names its client in an experimental TCP option (RFC 6994) of the SYN to a backend. The option
// comes first, and has the client's IPv4 address after its header. Servers ignore it.
var clientOption = []byte{254, clientOptionLen, 'o', 'v'} // kind, length, experiment

// HeaderFollows replaces the client's address in the TCP option if the connection is for a published port, and begins with a
// PROXY header. No client has this address.
var HeaderFollows = netip.AddrFrom4([4]byte{255, 255, 255, 255})

const (
	clientOptionLen = 8
	maxTCPHeaderLen = 60
)

// WithClient returns a copy of an IPv4 packet with a SYN that names a client. Its checksums are complete.
func WithClient(syn encap.IPv4, client netip.Addr) []byte {
	at := syn.HeaderLen() + encap.TCPHeaderLen
	option := slices.Concat(clientOption, client.AsSlice())
	if !client.Is4() || encap.TCP(syn.Payload()).HeaderLen()+clientOptionLen > maxTCPHeaderLen {
		option = nil
	}
	ip := encap.IPv4(slices.Concat([]byte(syn[:at]), option, []byte(syn[at:])))
	ip.SetTotalLen(len(ip))
	ip.UpdateChecksum()
	tcp := encap.TCP(ip.Payload())
	tcp[12] += byte(len(option)) / 4 << 4 // the data offset
	tcp.SetChecksum(0)
	tcp.SetChecksum(encap.Checksum(tcp, ip.PseudoSum(encap.ProtocolTCP, len(tcp))))
	return ip
}

// A clientAddr is the address that a SYN names. Zero means none.
type clientAddr [4]byte

// clientOf reads the option of a SYN, whose end may be missing.
func clientOf(syn encap.TCP) clientAddr {
	options := syn[encap.TCPHeaderLen:min(syn.HeaderLen(), len(syn))]
	if len(options) < clientOptionLen || !bytes.HasPrefix(options, clientOption) {
		return clientAddr{}
	}
	return clientAddr(options[len(clientOption):])
}

func (c clientAddr) addr() netip.Addr {
	if c == (clientAddr{}) {
		return netip.Addr{}
	}
	return netip.AddrFrom4(c)
}
