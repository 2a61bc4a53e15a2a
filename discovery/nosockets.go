package discovery

import (
	"errors"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

var errNoSockets = errors.New("a node behind NAT gossips only via its link")

// noSockets is the transport below the link of a node behind NAT, which listens on no port.
type noSockets struct{}

func openNoSockets(*Config) (memberlist.NodeAwareTransport, error) { return noSockets{}, nil }

func (noSockets) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	return net.ParseIP(ip), port, nil
}

func (noSockets) WriteTo([]byte, string) (time.Time, error) { return time.Time{}, errNoSockets }

func (noSockets) WriteToAddress([]byte, memberlist.Address) (time.Time, error) {
	return time.Time{}, errNoSockets
}

func (noSockets) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errNoSockets }

func (noSockets) DialAddressTimeout(memberlist.Address, time.Duration) (net.Conn, error) {
	return nil, errNoSockets
}

func (noSockets) PacketCh() <-chan *memberlist.Packet { return nil }
func (noSockets) StreamCh() <-chan net.Conn           { return nil }
func (noSockets) Shutdown() error                     { return nil }
