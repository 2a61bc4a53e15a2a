package dataplane

import (
	"math/rand/v2"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/internal/clientnat"
	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

/* Outbound path

Functions stand in the order in which a packet passes them:

 1. out_read.go reads super-packets from a port's queue, and unframe removes Ethernet
    headers (ethernet.go). A stack in this process hands its own to [StackPort.Inject].
 2. forward moves one that is for the outside to the gateway bridge (masquerade.go),
    or to the ingress network if it answers a client of a published port (clients.go).
    forwardPacket parses it and checks source, destination and size (bridge.go).
    Multicast and broadcast go on in multicast.go.
 3. accept counts it for the flow log, and translate applies NAT to flows to service
    VIPs (package vip).
 4. route applies faults (fault.go) and the rules of ports (firewall.go). nextHop picks
    a port of this node, a VTEP of a plain network or a node of an encrypted one.
 5. addPlain (plain.go) and addSealed (sealed.go) write the outer headers.
 6. out_send.go collects wire packets into batches, seals them and sends each batch
    with one system call.
*/

// A packet is a super-packet on the outbound path, with the results of all lookups so
// far. It is on the stack of the function that parses it.
type packet struct {
	net    *network
	port   *Port       // the sender; nil for a packet that waited for an address
	src    encap.MAC   // of the sending endpoint
	macs   ether.Addrs // of its frame, as unframe returns them
	device entry       // the interface that it has left by, if port is a NAT port
	frame  []byte      // offload metadata, then the IP packet
	ip     encap.IP    // in frame
	plan   pkt.Plan    // how it is split into wire packets
	to     route       // of its destination
	known  bool        // the network has a route to the destination
	lane   uint8       // tells the copies of a packet apart, so that each next hop has its own batch

	client   *clientnat.Flow   // the flow of a published port that it answers, or nil
	delivery *flowlog.Delivery // tells the flow log if the packet is dropped or waits; may be nil
}

// parse reads p.frame, which may come from a raw socket.
func (p *packet) parse() (err error) {
	if len(p.frame) < pkt.MetaLen {
		return encap.ErrShort
	}
	if p.ip, err = encap.ParseIP(p.frame[pkt.MetaLen:]); err != nil {
		return err
	}
	p.plan, err = pkt.NewPlan(pkt.ParseMeta(p.frame), p.ip)
	return err
}

// data returns the metadata and the IP packet, without any data after it.
func (p *packet) data() []byte { return p.frame[:pkt.MetaLen+len(p.ip.Packet)] }

// lookup finds the route to the destination.
func (p *packet) lookup() {
	if p.to, p.known = p.net.fib.Get(p.ip.Dst()); !p.known && p.net.isBridge() {
		p.lookupByMAC()
	}
}

// A forwarder forwards packets from ports of this node. It is for one goroutine at a
// time.
type forwarder struct {
	sw         *Switch
	shard      int // index of its counters
	epoch      *epoch
	tx         *transmitter
	tunWriter  *tunWriter
	dropped    Drop         // the reason of the last drop, for taps
	streaming  bool         // a port has sent a packet of a stream since the worker's last wait
	fragments  []byte       // memory of tooBigForPath
	fragmentID uint16       // its last one for a packet with DF
	segments   []fault.Fate // memory of impair
	piece      [1]pkt.Iovec // memory of groupPacketOf
	copies     int          // of multicast and broadcast super-packets, in this turn
}

// newForwarder returns a forwarder. ring may be nil.
func newForwarder(s *Switch, shard int, ring *uring.Ring) forwarder {
	return forwarder{
		sw: s, shard: shard, epoch: &s.epochs[shard],
		tx: newTransmitter(s, shard, ring), tunWriter: newTUNWriter(ring), fragmentID: uint16(rand.Uint32()),
	}
}

// flush sends everything that was forwarded.
func (f *forwarder) flush() {
	f.tunWriter.flush()
	f.tx.flush()
	f.copies = 0
}

// forward forwards one super-packet of a port. frame must not change until flush,
// or until tunWriter is empty.
func (f *forwarder) forward(e *entry, frame []byte, macs ether.Addrs) {
	p := packet{net: e.net, port: e.port, src: e.port.cfg.MAC, macs: macs, frame: frame}
	if p.port.clients == nil || !p.divertAnswer() {
		p.divert()
	}
	if taps := f.sw.taps.Load(); taps != nil {
		f.forwardTapped(*taps, &p)
		return
	}
	f.forwardPacket(&p)
}

// countIn parses and counts a port's packet. It returns false if it has dropped the packet.
func (f *forwarder) countIn(p *packet) bool {
	err := p.parse()
	packets, bytes := 1, len(p.frame)
	if err == nil {
		packets, bytes = p.plan.Count(), p.plan.WireLen()
	}
	p.port.account.ledgers[f.shard].portIn.add(packets, bytes)
	p.port.traffic[f.shard].in.add(packets, bytes)
	switch {
	case err != nil:
		f.drop(p.port, DropMalformed, packets)
	case p.net == nil:
		f.drop(p.port, DropNoNetwork, packets)
	}
	return err == nil && p.net != nil
}

// forwardPacket checks a packet. Each check counts the packets that it drops.
func (f *forwarder) forwardPacket(p *packet) {
	if p.client != nil {
		p.frame = p.client.Out(p.frame)
	}
	if !f.countIn(p) {
		return
	}
	if p.port.masquerade != nil && !f.masquerade(p) {
		return
	}
	if p.port.alias != nil {
		p.port.alias.Out(p.frame)
	}
	p.lookup()
	switch {
	case p.to.group || isGroup(p.ip.Dst()):
		f.forwardToGroup(p)
	case !f.checkSource(p):
	case p.to.byMAC && !f.checkRouter(p):
	case p.plan.Len() > p.net.mtu && !p.net.isUplink(p.port) && p.client == nil:
		// An answer to a client is exempt: it has obeyed the MTU of the default route, and meets tooBigForPath later.
		f.dropPacket(p, DropTooBig)
		f.tx.sendTooBig(p.net, p.port, p.ip, p.net.mtu)
	default:
		f.accept(p)
	}
}

// accept passes on a packet that its port may send. The flow log sees it before NAT.
func (f *forwarder) accept(p *packet) {
	if p.to.byMAC {
		p.delivery = p.port.cfg.Meter.OutVia(p.ip.Packet, p.to.port.cfg.Addrs[0])
	} else {
		p.delivery = p.port.cfg.Meter.Out(p.ip.Packet)
	}
	f.streaming = f.streaming || len(p.ip.Packet) > maxRequest || !hasData(&p.ip)
	f.dispatch(p)
}

// maxRequest is the size in bytes of the largest packet that counts as a small request or answer.
// Full segments are larger, and so belong to a stream, as do pure acknowledgments.
const maxRequest = 1100

// hasData reports whether a packet is anything but a TCP segment without payload.
func hasData(ip *encap.IP) bool {
	b := ip.Payload()
	if ip.Protocol != encap.ProtocolTCP || ip.IsFragment() || len(b) < encap.TCPHeaderLen {
		return true
	}
	return len(b) > encap.TCP(b).HeaderLen()
}

// dispatch routes a packet, after NAT if it needs that.
func (f *forwarder) dispatch(p *packet) {
	if p.needsNAT() {
		f.translate(p)
	} else {
		f.route(p)
	}
}

// dropPacket drops a parsed packet of a port.
func (f *forwarder) dropPacket(p *packet, why Drop) {
	p.delivery.Stop()
	f.drop(p.port, why, p.plan.Count())
}

func (f *forwarder) drop(p *Port, why Drop, packets int) {
	p.account.ledgers[f.shard].drop(why, packets)
	p.drops[why].Add(uint64(packets))
	f.dropped = why
}

// isGroup reports whether a is a multicast address or the limited broadcast
// address.
func isGroup(a netip.Addr) bool {
	return a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255})
}

// needsNAT reports whether the port's NAT table must see the packet: it goes to a VIP,
// or could be confused with a packet of a flow to a VIP.
func (p *packet) needsNAT() bool {
	return p.port.flows != nil &&
		(p.to.vip || p.port.flows.Live() || p.ip.Protocol == encap.ProtocolUDP && p.net.snap.VIPs.Len() > 0)
}

// translate applies NAT to a packet and routes the result.
func (f *forwarder) translate(p *packet) {
	var b vip.Balancer
	if p.to.vip && p.to.port != nil {
		p.noteProtocol(lan.VIPProtocol)
		b = p.to.port.stack.balancer
	}
	switch p.port.flows.Out(p.frame, p.ip, b, p.known && !p.to.vip) {
	case vip.Translated:
		p.lookup()
	case vip.Consumed:
		p.port.account.ledgers[f.shard].consumed.add(p.plan.Count(), p.plan.WireLen())
		return
	case vip.Full:
		f.dropPacket(p, DropVIPFull)
		return
	case vip.Pass:
	}
	f.route(p)
}

// route passes a packet on, unless a fault takes it or the rules forbid it.
func (f *forwarder) route(p *packet) {
	if p.net.faults != nil && f.impair(p) {
		return
	}
	if f.permits(p) {
		f.nextHop(p)
	}
}

// nextHop passes a packet to the next hop of its destination.
func (f *forwarder) nextHop(p *packet) {
	switch {
	case p.net.star && p.port != p.net.hub:
		p.noteProtocol(lan.GatewayProtocol)
		f.sendToHub(p)
	case p.to.port != nil && p.to.port.stack != nil && p.port.stack != nil:
		f.sendToStack(p)
	case p.to.port != nil && p.to.port.masquerade != nil:
		f.sendToNAT(p)
	case p.to.port != nil:
		f.sendToPort(p)
	case p.to.via.vtep != nil:
		if p.net.snap.Ingress {
			p.net.fromPublished(p.to.via.vtep, p.ip, p.frame)
		}
		f.sendToVTEP(p)
	case p.to.via.node != nil:
		f.sendToNode(p)
	case p.to.awaitsKey:
		f.awaitKey(p)
	case p.known:
		f.dropPacket(p, DropNoEndpoint)
	case !p.net.snap.Contains(p.ip.Dst()):
		f.dropUnrouted(p)
	case p.net.hub != nil:
		f.sendToHub(p)
	case p.net.keepsVIP(p.ip.Dst()): // a VIP's route goes with its last backend, which gossip may only have lost
		p.to.port = p.net.from.balancer
		f.nextHop(p)
	default:
		f.sendToNeighbour(p)
	}
}

// sendToPort delivers to another port of this node: to a device when tunWriter is
// flushed, to a stack at once. The stack may answer before sendToPort returns.
func (f *forwarder) sendToPort(p *packet) {
	p.plan.PutHeaderLen(p.frame)
	w := &p.to.port.writers[f.shard]
	if w.stack != nil {
		if !w.forwardRewritten(p.data(), p.plan.Count(), p.plan.WireLen()) {
			w.write(p.data(), p.plan.Count(), p.plan.WireLen())
		}
		return
	}
	macs := ether.Addrs{Src: p.macs.Src}
	if p.to.byMAC {
		macs.Dst = p.to.mac
	}
	f.tunWriter.send(w, macs, p.data(), &p.ip, p.plan.Count(), p.plan.WireLen())
}

// sendToHub delivers to the hub, the only port that the other ports of a star network
// can reach, or to another network's uplink.
func (f *forwarder) sendToHub(p *packet) {
	switch {
	case p.net.hub == nil:
		f.dropPacket(p, DropNoHub)
	case p.port.stack != nil:
		p.to.port = p.net.hub
		f.sendToStack(p)
	default:
		p.net.hub.writers[f.shard].write(p.data(), p.plan.Count(), p.plan.WireLen())
	}
}

// sendToStack queues a packet from one stack of this process for another.
func (f *forwarder) sendToStack(p *packet) {
	to, packets := p.to.port, p.plan.Count()
	if to == p.port {
		f.dropPacket(p, DropStackLoop)
		return
	}
	to.cfg.Meter.In(p.ip.Packet) // first, since the stack may answer at once
	if !to.stack.queue.put(p.data(), packets) {
		f.dropPacket(p, DropStackFull)
		return
	}
	to.writers[f.shard].count(nil, packets, p.plan.WireLen())
	if f.sw.taps.Load() != nil {
		to.writers[f.shard].tap(nil, p.data())
	}
}

// sendToVTEP sends a packet of a plain network to another VTEP: as VXLAN, or sealed if the path to
// its node needs a detour, drops VXLAN or may be public.
func (f *forwarder) sendToVTEP(p *packet) {
	path := p.to.via.vtep.path.Load()
	if path == nil {
		f.sendPlain(p, p.net.mtu) // an answer to a client has left by a device with a larger MTU
		return
	}
	if path.mode.Load() == modeDetour || path.unproven.Load() {
		if node := p.net.from.withPath[path.vtep]; node != nil {
			p.to.via = nextHop{node: node}
			f.sendToNode(p)
			return
		}
	}
	path.use()
	f.sendPlain(p, path.innerMTU(p.net.mtu, encap.PlainOverhead))
}

// sendPlain sends a packet as VXLAN, on a path for inner packets of mtu bytes.
func (f *forwarder) sendPlain(p *packet, mtu int) {
	if p.plan.Len() > mtu {
		f.tooBigForPath(p, mtu)
		return
	}
	f.tx.addPlain(p)
}

// sendToNode sends a packet to another node that takes it sealed only.
func (f *forwarder) sendToNode(p *packet) {
	to := p.to.via.node
	if path := to.path.Load(); path != nil {
		path.use()
	}
	if mtu := p.net.sealedMTU(to); p.plan.Len() > mtu {
		f.tooBigForPath(p, mtu)
		return
	}
	f.sendSealed(p)
}

// sendSealed encrypts a packet, or keeps it until there is a session with its node.
func (f *forwarder) sendSealed(p *packet) {
	to := p.to.via.node
	if session := to.crypto.Sending(); session != nil {
		f.tx.addSealed(p, session)
		return
	}
	to.crypto.Want()
	if !to.pending.enqueue(p, sessionTimeout) {
		f.dropPacket(p, DropHoldFull)
		return
	}
	p.delivery.AwaitPeer()
	f.sw.retrier.schedule()
	if to.crypto.Sending() != nil {
		f.sw.retrier.retrySoon() // the session came meanwhile
	}
}

// sendToNeighbour sends to an address that is not in the directory. The address may be
// behind a VTEP outside the cluster. If it was not learned yet, or has been silent, an ARP request is sent.
func (f *forwarder) sendToNeighbour(p *packet) {
	dst := p.ip.Dst()
	if !p.net.snap.Encrypted { // encrypted networks learn no addresses
		if e, stale, ok := p.net.neighbours.lookup(dst); ok {
			if stale && p.net.neighbours.recheck(dst, p.ip.Src(), p.src) {
				f.tx.solicit(p.net, p.ip.Src(), p.src, dst)
				f.sw.retrier.schedule()
			}
			p.to = route{via: nextHop{vtep: e.peer}, mac: e.mac}
			f.tx.addPlain(p)
			return
		}
	}
	if p.net.snap.Encrypted || len(p.net.learn) == 0 {
		if !f.awaitEndpoint(p) {
			f.dropPacket(p, DropNoEndpoint)
			f.tx.sendHostUnreachable(p.net, p.port, p.ip)
		}
		return
	}
	src := p.ip.Src()
	queued, ask := p.net.neighbours.enqueue(dst, src, arpFrame{mac: p.src, frame: p.frame, packets: p.plan.Count(), delivery: p.delivery})
	if queued {
		p.delivery.Stop()
		p.delivery.AwaitPeer()
	} else {
		f.dropPacket(p, DropHoldFull)
	}
	if ask {
		f.tx.solicit(p.net, src, p.src, dst)
		f.sw.retrier.schedule()
	}
}
