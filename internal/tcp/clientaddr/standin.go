package clientaddr

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
)

// StandIns has the addresses under which a server sees the clients whose own address it cannot be shown.
//
// The range was that of 6to4 relays (RFC 7526), so no client has it. It is small, but each larger range without an owner
// is private to some servers: 240.0.0.0/4 and 198.18.0.0/15 to Python and Symfony, and 100.64.0.0/10 to Tomcat and to
// those that trust a VPN.
var StandIns = netip.MustParsePrefix("192.88.99.0/24")

// The last bytes of stand-ins. No other client shares one of the first three, so a server may allow them one by one.
const (
	loopbackStandIn = 1 // a client on a node's loopback
	unknownStandIn  = 2 // a client of a Docker node, which names none
	taskStandIn     = 7 // a task, at a port that is open only on loopback: see GatewayAddr

	firstHashed, lastHashed = 16, 254
)

// IsStandIn reports whether an address is one of [StandIns].
func IsStandIn(a netip.Addr) bool { return StandIns.Contains(a.Unmap()) }

// StandIn returns the stand-in for a client. The unspecified address is an unknown client. An IPv6 client gets a hash of
// its /64, so it cannot evade a ban by changing its interface ID. A hash is its own stand-in, because a load balancer and
// the task's node may both ask for one.
func StandIn(client netip.Addr) netip.Addr {
	client = client.Unmap()
	standIn := StandIns.Addr().As4()
	switch {
	case client == GatewayAddr:
		standIn[3] = taskStandIn
	case client.IsLoopback():
		standIn[3] = loopbackStandIn
	case client.IsUnspecified():
		standIn[3] = unknownStandIn
	case IsStandIn(client) && client.As4()[3] >= firstHashed:
		return client
	default:
		b := client.AsSlice()
		sum := sha256.Sum256(b[:min(len(b), 8)])
		standIn[3] = byte(firstHashed + binary.BigEndian.Uint32(sum[:])%(lastHashed-firstHashed+1))
	}
	return netip.AddrFrom4(standIn)
}
