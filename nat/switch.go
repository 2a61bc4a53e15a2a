package nat

import (
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
)

// A Switch carries the packets of nodes behind NAT; see package dataplane. Paths rest, take detours
// and have an MTU of their own only if it also has the other methods of [dataplane.Switch] for
// paths.
type Switch interface {
	SetDirect(vtep netip.Addr, to netip.AddrPort)
	SendMessage(vtep netip.Addr, to netip.AddrPort, message []byte) bool
	ReceiveRelayed(vtep netip.Addr, datagram []byte)
	Exchanged(vtep netip.Addr) (packets uint64, session bool)
	Indexes(vtep netip.Addr) []uint32
	SetRelay(vtep netip.Addr, to netip.AddrPort, indexes []uint32)
	Forward(from netip.AddrPort, index uint32, to netip.Addr) bool
}

// A pathSwitch is a Switch that reports to a [dataplane.PathWatcher].
type pathSwitch interface {
	Switch
	Paths() []dataplane.PathInfo
	Rest(vtep netip.Addr)
	WantSession(vtep netip.Addr)
	SendVia(vtep netip.Addr, via dataplane.Via, message []byte) bool
	SetFallback(vtep netip.Addr, to netip.AddrPort)
	SetDetour(vtep netip.Addr, on bool)
	SetVXLANBlocked(vtep netip.Addr, blocked bool)
	SetPathMTU(vtep netip.Addr, datagram int)
	MaxDatagram(to netip.AddrPort) int
	UnderlayAddr() netip.AddrPort
	VTEP() netip.Addr
}

var (
	_ pathSwitch            = (*dataplane.Switch)(nil)
	_ dataplane.PathWatcher = (*Traversal)(nil)
)

// A basicSwitch makes a pathSwitch of any Switch. Its paths are those of [Traversal.SetPeers].
type basicSwitch struct {
	Switch
	cfg Config

	mu    sync.Mutex
	paths []dataplane.PathInfo
}

func (s *basicSwitch) setPeers(vteps []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paths = nil
	for _, vtep := range vteps {
		s.paths = append(s.paths, dataplane.PathInfo{VTEP: vtep, MaxSealed: encap.DefaultEncryptedMTU + encap.SealedOverhead})
	}
}

func (s *basicSwitch) Paths() []dataplane.PathInfo {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.paths
}

// SendVia sends a message for a relay over UDP via TLS, so that its answer shows only that the peer
// is there.
func (s *basicSwitch) SendVia(vtep netip.Addr, via dataplane.Via, message []byte) bool {
	if via.Relayed {
		via.To = netip.AddrPort{}
	}
	return s.SendMessage(vtep, via.To, message)
}

func (s *basicSwitch) UnderlayAddr() netip.AddrPort         { return s.cfg.Data }
func (s *basicSwitch) VTEP() netip.Addr                     { return s.cfg.Self }
func (*basicSwitch) Rest(netip.Addr)                        {}
func (*basicSwitch) WantSession(netip.Addr)                 {}
func (*basicSwitch) SetFallback(netip.Addr, netip.AddrPort) {}
func (*basicSwitch) SetDetour(netip.Addr, bool)             {}
func (*basicSwitch) SetVXLANBlocked(netip.Addr, bool)       {}
func (*basicSwitch) SetPathMTU(netip.Addr, int)             {}
func (*basicSwitch) MaxDatagram(netip.AddrPort) int         { return 0 }
