package proxy

import (
	"errors"
	"net"
	"net/netip"
	"strconv"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// errUnknownSender refuses a client whose datagrams cannot be identified.
var errUnknownSender = errors.New("the proxy cannot tell this client's datagrams from those of other clients: " +
	"the client has to name its UDP port in the request, or run on this machine")

// A sender identifies the datagrams of a SOCKS client. A client on this machine sends
// them from a socket of the same user as its TCP connection. Any other client must name
// its port.
type sender struct {
	host       netip.Addr
	port       uint16   // 0: use the port of the first datagram from the user
	relay      net.Addr // the socket that receives the datagrams
	identified bool     // clientUser is known
	clientUser
}

// senderOf returns the sender of the datagrams that the client of c sends to relay.
// want is the address that the client has named for its datagrams.
func senderOf(c net.Conn, relay *net.UDPConn, want string) (sender, error) {
	s := sender{host: serving.AddrPort(c.RemoteAddr()).Addr(), relay: relay.LocalAddr()}
	if _, port, err := net.SplitHostPort(want); err == nil {
		n, _ := strconv.ParseUint(port, 10, 16) // readRequest has formatted it from two bytes
		s.port = uint16(n)
	}
	if isLocal(c) {
		s.clientUser, s.identified = userOf(c, s.relay)
	}
	if s.port == 0 && !s.identified {
		return sender{}, errUnknownSender
	}
	return s, nil
}

// sent reports whether the client has sent a datagram that came from an address. It looks up
// the user each time: another user may get the port after the client has closed its socket.
func (s *sender) sent(from netip.AddrPort) bool {
	otherPort := s.port != 0 && from.Port() != s.port
	if from.Addr() != s.host || otherPort {
		return false
	}
	if s.identified && !s.owns(s.relay, net.UDPAddrFromAddrPort(from)) {
		return false
	}
	s.port = from.Port()
	return true
}
