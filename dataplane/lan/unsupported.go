package lan

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"
)

// A Reason says why ovnd does not carry packets that a real network might.
type Reason uint8

// The reasons.
const (
	OverlaySource Reason = iota
	OverlayRouter
	NeedsNetAdmin
	TakenSource
	NeedsMasquerade
	AllowlistRouter
	Multicast
	Multicast6
	NotIP
	GatewayProtocol
	VIPProtocol

	numReasons
)

// In a cause, ADDR stands for the address of [Host.Note].
var texts = [numReasons]struct{ cause, remedy string }{
	OverlaySource: {
		"it sends from ADDR, which is not its address there",
		"Use a bridge network for routers and floating addresses, or masquerade in the container",
	},
	OverlayRouter: {
		"it sends to ADDR through a router, and this network has no routers",
		"Use a bridge network for routers",
	},
	NeedsNetAdmin: {
		"it needs NET_ADMIN to use or route ADDR",
		"Create the container with --cap-add NET_ADMIN",
	},
	TakenSource: {
		"it sends from ADDR, which belongs to another container, the gateway or an overlay network",
		"Choose a free address and keep it outside --ip-range, or masquerade in the container",
	},
	NeedsMasquerade: {
		"it sends to the gateway from ADDR, which is outside the subnet",
		"Masquerade in the container",
	},
	AllowlistRouter: {
		"it has a list of allowed hosts, so it cannot route packets for ADDR or send them through another container",
		"Use the network's gateway, or remove the list",
	},
	Multicast: {
		"it sends to ADDR, and this network has no multicast or broadcast",
		"Use a bridge network, or an overlay with --opt ovnd.multicast=true",
	},
	Multicast6: {
		"it sends to ADDR, and this network has no IPv6 multicast",
		"Use a bridge network with --ipv6",
	},
	NotIP: {
		"its frames have VLAN tags or a protocol other than IP and ARP",
		"Use one network for each VLAN, or carry the frames in a VXLAN or GRETAP tunnel",
	},
	VIPProtocol: {
		"it sends a protocol other than TCP, UDP and ping to ADDR, which is the VIP of a service",
		"Use the name tasks.SERVICE, or create the service with --endpoint-mode dnsrr",
	},
	GatewayProtocol: {
		"it sends a protocol other than TCP, UDP and ping to ADDR, which is outside the networks",
		"Encapsulate the protocol in UDP, as IPsec's NAT traversal does",
	},
}

// A warning needs minDrops packets with less than maxPause between them. So a stray packet causes none.
const (
	minDrops = 3
	maxPause = time.Minute
)

// Drops are the packets of one host that were dropped for one reason.
type Drops struct {
	mu      sync.Mutex
	reason  Reason
	count   int
	last    time.Time
	network string     // of the last dropped packet
	addr    netip.Addr // of the last dropped packet
}

// Note records a packet that ovnd cannot carry. addr is its offending address, if it has one.
func (h *Host) Note(why Reason, network string, addr netip.Addr) {
	if h != nil && h.Warn != nil && h.drops[why].add(why, network, addr) == minDrops {
		h.Warn(&h.drops[why])
	}
}

func (d *Drops) add(why Reason, network string, addr netip.Addr) (count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if d.count < minDrops && now.Sub(d.last) > maxPause {
		d.count = 0
	}
	d.count++
	d.reason, d.network, d.addr, d.last = why, network, addr, now
	return d.count
}

// Explain returns one line with the cause, one with the remedy, and the time of the last drop. task is the host's name.
func (d *Drops) Explain(task string) (cause, remedy string, last time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	text := texts[d.reason]
	why := strings.Replace(text.cause, "ADDR", d.addr.String(), 1)
	return fmt.Sprintf("Packets of %s are dropped on network %s: %s", task, d.network, why), text.remedy, d.last
}
