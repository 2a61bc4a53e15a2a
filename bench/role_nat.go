package bench

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

// detourPort is the UDP port of a detour in the lab.
const detourPort = encap.VXLANPort + 1

// forwardRenewal is the time between requests to a relay, which forgets them after 30 s.
const forwardRenewal = 5 * time.Second

// A detour carries datagrams, each after the sender's VTEP address, as a relay over TLS does in a
// swarm.
type detour struct {
	port uint16 // its own

	mu   sync.Mutex
	conn *net.UDPConn
	to   map[netip.Addr]netip.AddrPort // by VTEP
}

// Crosses implements [dataplane.Traversal].
func (*sealer) Crosses(vtep netip.Addr) bool { return encap.IsNodeAddr(vtep) }

// Relay implements [dataplane.Traversal].
func (s *sealer) Relay(vtep netip.Addr, datagram []byte) bool {
	if s.relay != nil {
		return s.relay.Send(vtep, relay.Sealed, datagram)
	}
	s.detour.mu.Lock()
	defer s.detour.mu.Unlock()
	to, ok := s.detour.to[vtep]
	if !ok {
		return false
	}
	own := encap.NodeAddr(s.spec.NodeID).As16()
	_, err := s.detour.conn.WriteToUDPAddrPort(append(own[:], datagram...), to)
	return err == nil
}

// receiveDetour passes on what arrives by the detour until the process ends.
func (s *sealer) receiveDetour(conn *net.UDPConn) {
	b := make([]byte, 1<<16)
	for {
		n, err := conn.Read(b)
		if err != nil {
			return
		}
		if n > 16 {
			s.sw.ReceiveRelayed(netip.AddrFrom16([16]byte(b)), b[16:n])
		}
	}
}

// Heard implements [dataplane.Traversal].
func (s *sealer) Heard(vtep netip.Addr, from netip.AddrPort) {
	if s.roaming {
		s.sw.SetDirect(vtep, from)
	}
}

// Message implements [dataplane.Traversal].
func (*sealer) Message(netip.Addr, netip.AddrPort, []byte) {}

// doPath executes the commands that set paths to a node behind NAT, which is the first argument:
// "detour ADDRESS" for control messages, "direct ADDRESS", "relay ADDRESS INDEX", "forward FROM
// INDEX" to forward datagrams to it; "indexes" returns those of its sessions.
func (s *sealer) doPath(command string, args []string) (r reply, err error) {
	vtep := encap.NodeAddr(args[0])
	var to netip.AddrPort
	if len(args) > 1 {
		if to, err = netip.ParseAddrPort(args[1]); err != nil {
			return r, err
		}
	}
	switch {
	case command == "indexes" && len(args) == 1:
		var list []string
		for _, i := range s.sw.Indexes(vtep) {
			list = append(list, strconv.Itoa(int(i)))
		}
		r.Text = strings.Join(list, " ")
		return r, nil
	case command == "detour" && len(args) == 2:
		return r, s.setDetour(vtep, to)
	case command == "direct" && len(args) == 2:
		s.sw.SetDirect(vtep, to)
		return r, nil
	case len(args) != 3:
		return r, fmt.Errorf("unknown command %q with %q", command, args)
	}
	index, err := strconv.ParseUint(args[2], 10, 24)
	if err != nil {
		return r, err
	}
	switch {
	case command == "relay":
		s.sw.SetRelay(vtep, to, []uint32{uint32(index)})
	case command != "forward" || !s.sw.Forward(to, uint32(index), vtep):
		return r, fmt.Errorf("%s %q failed", command, args)
	default:
		go func() { // until the process ends
			for range time.Tick(forwardRenewal) {
				s.sw.Forward(to, uint32(index), vtep)
			}
		}()
	}
	return r, nil
}

func (s *sealer) setDetour(vtep netip.Addr, to netip.AddrPort) (err error) {
	s.detour.mu.Lock()
	defer s.detour.mu.Unlock()
	if s.detour.conn == nil {
		s.detour.to = make(map[netip.Addr]netip.AddrPort)
		at := netip.AddrPortFrom(s.sw.UnderlayAddr().Addr(), s.detour.port)
		if s.detour.conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at)); err != nil {
			return err
		}
		go s.receiveDetour(s.detour.conn)
	}
	s.detour.to[vtep] = to
	return nil
}
