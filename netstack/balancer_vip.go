package netstack

import (
	"maps"
	"net/netip"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A vipTable records the VIPs of the stack. Balancer.updating guards it, except for
// ready.
type vipTable struct {
	// owned contains the stack's addresses except for the balancer's own. The value is
	// false if the network has removed the VIP: the address stays while connections use
	// it.
	owned map[netip.Addr]bool
	// ready says for each owned VIP whether it has a backend. Updates replace the whole
	// map.
	ready atomic.Pointer[map[netip.Addr]bool]
}

func (t *vipTable) init() {
	t.owned = make(map[netip.Addr]bool)
	t.ready.Store(&map[netip.Addr]bool{})
}

// ignores reports whether packet must not be answered: an echo request for a VIP
// without a backend.
func (t *vipTable) ignores(packet []byte) bool {
	if len(packet) < encap.IPv4HeaderLen || !stacklink.IsICMP(packet) {
		return false // most packets
	}
	ip, err := encap.ParseIP(packet)
	if err != nil || len(ip.Payload()) == 0 || ip.FragmentOffset != 0 {
		return false
	}
	kind := ip.Payload()[0]
	echoRequest := uint8(header.ICMPv4Echo)
	if ip.Is6() {
		echoRequest = uint8(header.ICMPv6EchoRequest)
	}
	if kind != echoRequest {
		return false
	}
	ready, isVIP := (*t.ready.Load())[ip.Dst()]
	return isVIP && !ready
}

// updateVIPs adds the VIPs of snap to the stack, and marks those that the network has
// removed.
func (b *Balancer) updateVIPs(snap *directory.Snapshot) {
	for vip := range b.vips.owned {
		_, stays := snap.VIPs.Get(vip)
		b.vips.owned[vip] = stays
		if _, taken := snap.Endpoints.Get(vip); taken && !stays {
			b.resetVIP(vip) // an endpoint uses the address now
		}
	}
	for vip := range snap.VIPs.All() {
		if _, has := b.vips.owned[vip]; has || vip == b.cfg.Addr.Addr() {
			continue
		}
		if err := stacklink.AddAddr(b.stack, vip, false); err != nil {
			b.log.Error("cannot add a service's VIP to the load balancer", "vip", vip, "error", err)
			continue
		}
		b.vips.owned[vip] = true
	}
	b.removeUnused()
	b.publishVIPs()
}

// publishVIPs updates b.vips.ready. b.updating is held.
func (b *Balancer) publishVIPs() {
	ready := maps.Clone(b.vips.owned)
	for vip := range ready {
		ready[vip] = b.backends.byVIP(vip).isReady()
	}
	b.vips.ready.Store(&ready)
}

// removeVIPs removes VIPs from the stack that the network has removed and no connection
// uses.
func (b *Balancer) removeVIPs() {
	b.updating.Lock()
	defer b.updating.Unlock()
	if len(b.vips.owned) != len(*b.vips.ready.Load()) {
		b.publishVIPs() // one call late, so that the last reset from a VIP still passes the data plane
	}
	b.removeUnused()
}

// removeUnused is removeVIPs for a caller that holds b.updating.
func (b *Balancer) removeUnused() {
	var used map[netip.Addr]bool
	for vip, stays := range b.vips.owned {
		if stays {
			continue
		}
		if used == nil {
			used = b.usedVIPs()
		}
		if used[vip] {
			continue
		}
		if err := b.stack.RemoveAddress(nic, stacklink.ToAddr(vip)); err != nil {
			b.log.Error("cannot remove a service's VIP from the load balancer", "vip", vip, "error", stacklink.ToError(err))
		}
		delete(b.vips.owned, vip)
	}
}
