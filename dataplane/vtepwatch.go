package dataplane

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* VTEPs that do not answer

External devices and Docker's nodes know no probes inside VXLAN, but they answer ARP. If one gets packets and sends none,
the retrier asks it for an address behind it. The VXLAN devices of Docker's nodes drop ARP replies, so
their endpoints get a ping instead. */

const (
	// quietTime is how long a VTEP that gets packets may send none before it is asked.
	quietTime = 5 * time.Second
	// problemTTL is how long a silent VTEP or a stranger is reported after its last sign.
	problemTTL = 2 * time.Minute
	// maxStrangerAddrs limits the unknown senders that are remembered. A further one replaces the oldest.
	maxStrangerAddrs = 32
	// minStrangerPackets keeps single stray packets from being reported.
	minStrangerPackets = 3
)

// A vtepWatch is the state of one VTEP on one network. All versions of the network share it.
type vtepWatch struct {
	heard    atomic.Bool  // a device has sent a frame since the last check
	silentAt atomic.Int64 // Unix time at which it last failed to answer; 0: it has answered since

	// Only the retrier uses these.
	in, out  uint64 // packets at the last check
	answered time.Time
	tries    int
	targets  []netip.Addr // to ask for
}

func (w *vtepWatch) hear() {
	if !w.heard.Load() {
		w.heard.Store(true)
	}
}

// addWatchesLocked chooses the VTEPs to watch. old may be nil.
func (n *network) addWatchesLocked(s *Switch, old *network) {
	hasIdentity := make(map[netip.Addr]bool, len(n.snap.Identities))
	for _, identity := range n.snap.Identities {
		hasIdentity[identity.VTEP] = true
	}
	for addr, v := range n.vteps {
		isProbed := n.from.withPath[addr] != nil && !s.cfg.SeparateVTEP
		isOurs := n.snap.Peers[addr] != "" || hasIdentity[addr]
		answersARP := isOurs && !isProbed && s.watcher != nil
		if !v.static && !v.docker && !answersARP {
			continue
		}
		if old != nil {
			v.watch = old.vteps[addr].watch
		}
		if v.watch == nil {
			v.watch = new(vtepWatch)
		}
		n.vteps[addr], n.watched = v, append(n.watched, addr)
	}
}

// A watchTicker ticks each second while a table has VTEPs to watch.
type watchTicker struct {
	table  *table
	ticker *wakeup.AlignedTicker // nil while the table has no VTEPs to watch
}

func (w *watchTicker) ticks() <-chan time.Time {
	if w.ticker == nil {
		return nil
	}
	return w.ticker.C
}

// follow starts or stops the ticker for a table, which may be nil. It reports whether the table is new.
func (w *watchTicker) follow(t *table) bool {
	if t == w.table {
		return false
	}
	w.table = t
	switch needed := t != nil && t.watches; {
	case needed && w.ticker == nil:
		w.ticker = wakeup.NewAlignedTicker(arpInterval)
	case !needed && w.ticker != nil:
		w.ticker.Stop()
		w.ticker = nil
	}
	return true
}

// checkVTEPs asks the VTEPs that are quiet, and announces VIPs.
func (r *retrier) checkVTEPs(now time.Time) {
	r.epoch.enter()
	defer r.epoch.leave()
	for _, n := range r.sw.table.Load().byVNI {
		for _, addr := range n.watched {
			r.checkVTEP(n, addr, now)
		}
		if len(n.snap.StaticVTEPs) > 0 && n.announcer.isDue(n) {
			r.tx.announceVIPs(n)
		}
	}
}

func (r *retrier) checkVTEP(n *network, addr netip.Addr, now time.Time) {
	v := n.vteps[addr]
	w := v.watch
	in, out := traffics(v.peer.traffic)
	out.Packets -= v.peer.traffic[r.shard].out.packets.Load() // the retrier's own requests
	heard, sent := in.Packets != w.in, out.Packets != w.out
	if v.static { // it may have another network that works
		heard = w.heard.Swap(false)
	}
	w.in, w.out = in.Packets, out.Packets
	isQuiet := sent && now.Sub(w.answered) >= quietTime
	switch {
	case heard, v.peer.isSealed():
		w.answered, w.tries = now, 0
		w.silentAt.Store(0)
	case w.tries == maxARPRequests:
		w.tries = 0
		w.silentAt.Store(now.Unix())
	case w.tries > 0, isQuiet:
		r.ask(n, addr)
	}
}

// isSealed reports whether the packets for a peer do not travel as VXLAN now.
func (p *plainPeer) isSealed() bool {
	path := p.path.Load()
	return path != nil && (path.mode.Load() == modeDetour || path.unproven.Load())
}

// ask sends a VTEP an ARP request or a ping for an address behind it, if one is known.
func (r *retrier) ask(n *network, addr netip.Addr) {
	v := n.vteps[addr]
	w := v.watch
	if targets := n.addrsBehind(addr); len(targets) > 0 || !v.learn {
		w.targets = targets
	}
	if len(w.targets) == 0 {
		return
	}
	target := w.targets[w.tries%len(w.targets)]
	// A device may know the way only to tasks. The answer to a ping is best left to a stack.
	from, src := n.sourceFor(target, v.docker)
	if from == nil {
		return
	}
	put := r.tx.putRequest
	if v.docker && target.Is4() {
		put = r.tx.putPing
	}
	w.tries++
	r.tx.originate(n, v.peer, put(n, src, from.cfg.MAC, target))
}

// sourceFor returns a port of this node with an address in the family of target, or nil. It prefers a stack or a device.
func (n *network) sourceFor(target netip.Addr, stack bool) (from *Port, src netip.Addr) {
	for a, p := range n.from.ports {
		isBetter := from == nil || (p.stack != nil) == stack
		if isBetter && a.Is4() == target.Is4() {
			from, src = p, a
		}
	}
	return from, src
}

// putPing writes an IPv4 echo request for an endpoint to t.frame, and returns its size.
func (t *transmitter) putPing(n *network, src netip.Addr, mac encap.MAC, target netip.Addr) int {
	const size = plainPrefix + encap.IPv4HeaderLen + flowtrack.ICMPHeaderLen
	putPlainPrefix(t.frame[:], n, n.fib.At(target).mac, mac, encap.EtherTypeIPv4)
	encap.PutIPv4(t.frame[plainPrefix:], src, target, encap.ProtocolICMP, flowtrack.ICMPHeaderLen)
	icmp := t.frame[size-flowtrack.ICMPHeaderLen : size]
	clear(icmp)
	icmp[0] = flowtrack.ICMPEcho
	binary.BigEndian.PutUint16(icmp[2:], encap.Checksum(icmp, 0))
	return size
}

// addrsBehind returns some inner addresses behind a VTEP.
func (n *network) addrsBehind(vtep netip.Addr) (list []netip.Addr) {
	for _, v := range n.snap.StaticVTEPs {
		if v.VTEP == vtep && !v.Learn {
			list = append(list, v.Addr)
		}
	}
	if v := n.vteps[vtep]; v.static {
		return append(list, n.neighbours.newestBehind(v.peer, maxARPRequests)...)
	}
	for addr, ep := range n.snap.Endpoints.All() {
		if ep.VTEP == vtep && len(list) < maxARPRequests {
			list = append(list, addr)
		}
	}
	return list
}

// noteUnresolved records that no device has answered ARP. That speaks only against those that have never sent a frame.
func (n *network) noteUnresolved(now time.Time) {
	for _, addr := range n.watched {
		if v := n.vteps[addr]; v.learn && v.watch.answered.IsZero() {
			v.watch.silentAt.Store(now.Unix())
		}
	}
}

// strangers are the senders of VXLAN that was dropped for its source or its VNI.
type strangers struct {
	mu   sync.Mutex
	list [maxStrangerAddrs]stranger
}

type stranger struct {
	addr    netip.Addr
	vni     encap.VNI
	packets int
	last    int64 // Unix time
}

// note records a dropped packet, unless it would have to wait for that.
func (s *strangers) note(addr netip.Addr, vni encap.VNI) {
	if !s.mu.TryLock() {
		return
	}
	defer s.mu.Unlock()
	e := &s.list[0]
	for i := range s.list {
		if other := &s.list[i]; other.addr == addr && other.vni == vni {
			e = other
			break
		} else if other.last < e.last {
			e = other
		}
	}
	now := time.Now()
	if e.addr != addr || e.vni != vni || !isRecent(e.last, now) {
		*e = stranger{addr: addr, vni: vni}
	}
	e.packets, e.last = e.packets+1, now.Unix()
}

func isRecent(unix int64, now time.Time) bool { return now.Sub(time.Unix(unix, 0)) < problemTTL }

// VTEPProblems lists the VTEPs with which VXLAN does not work now, for warnings.
func (s *Switch) VTEPProblems() (list []directory.VTEPProblem) {
	t, now := s.table.Load(), time.Now()
	for vni, n := range t.byVNI {
		for _, addr := range n.watched {
			v := n.vteps[addr]
			problem := directory.VTEPProblem{VTEP: addr, VNI: vni, PortError: s.retrier.ports.errorOf(v.peer.addr.AddrPort().Port())}
			isSilent := isRecent(v.watch.silentAt.Load(), now) && !v.watch.heard.Load()
			if isSilent || problem.PortError != nil {
				list = append(list, problem)
			}
		}
	}
	s.strangers.mu.Lock()
	defer s.strangers.mu.Unlock()
	for _, e := range s.strangers.list {
		if e.packets >= minStrangerPackets && isRecent(e.last, now) && !t.accepts(e.addr, e.vni) {
			list = append(list, directory.VTEPProblem{VTEP: e.addr, VNI: e.vni, Unknown: true})
		}
	}
	return list
}

// accepts reports whether a VTEP may send VXLAN with a VNI.
func (t *table) accepts(addr netip.Addr, vni encap.VNI) bool {
	n := t.byVNI[vni]
	return n != nil && n.vteps[addr].peer != nil
}
