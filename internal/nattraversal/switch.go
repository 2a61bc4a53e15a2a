package nattraversal

import (
	"net/netip"

	"github.com/ovnd/ovnd/dataplane"
)

// A Switch carries the packets of nodes behind NAT: *dataplane.Switch, which documents the methods.
type Switch interface {
	SetDirect(vtep netip.Addr, to netip.AddrPort)
	SendMessage(vtep netip.Addr, to netip.AddrPort, message []byte) bool
	ReceiveRelayed(vtep netip.Addr, datagram []byte)
	Exchanged(vtep netip.Addr) (packets uint64, session bool)
	Indexes(vtep netip.Addr) []uint32
	SetRelay(vtep netip.Addr, to netip.AddrPort, indexes []uint32)
	Forward(from netip.AddrPort, index uint32, to netip.Addr) bool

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
	_ Switch                = (*dataplane.Switch)(nil)
	_ dataplane.PathWatcher = (*Traversal)(nil)
)
