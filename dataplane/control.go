package dataplane

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
)

const (
	// repeatAfter is how long an initiation may stay unanswered before it is repeated on the
	// path's other way.
	repeatAfter = 400 * time.Millisecond
	// replyWindow is how long the answers to a handshake message take the way on which it came.
	replyWindow = 2 * time.Second
)

// A way is how a single datagram reaches a node.
type way struct {
	to     *udp.Addr // nil: via Traversal.Relay
	native bool      // from a source port, as packets of networks without NAT; else from the data port
	probe  bool      // routers must not fragment it
}

// A handshakeState remembers the last handshake on a path.
type handshakeState struct {
	mu       sync.Mutex
	came     way       // the way back for the last handshake message
	cameAt   time.Time // zero: none has come
	response []byte    // this node's last one, for an initiation that is repeated
}

// usualWay returns the way of the path's sealed datagrams, apart from relays over UDP.
func (p *path) usualWay() way {
	if p.mode.Load() == modeNative {
		return way{to: p.native, native: true}
	}
	return way{to: p.direct.Load()}
}

// otherWay returns the way to try if the first one gets no answer.
func (p *path) otherWay(first way) (other way, ok bool) {
	if first.to != nil {
		return way{}, true
	}
	if to := p.fallback.Load(); to != nil {
		return way{to: to}, true
	}
	return way{to: p.native, native: true}, p.native != nil
}

// replyWay returns the way for a response, cookie reply or keepalive.
func (p *path) replyWay(b []byte) way {
	h := &p.handshakes
	h.mu.Lock()
	defer h.mu.Unlock()
	if kind, _ := crypto.ParseType(b); kind == crypto.Response {
		h.response = slices.Clone(b)
	}
	if time.Since(h.cameAt) < replyWindow {
		return h.came
	}
	h.response = nil
	return p.usualWay()
}

// handshake passes a handshake message to the engine, and reports whether it was of use.
func (w *inbound) handshake(t *table, b []byte) (ok bool) {
	from, p := w.sender(t)
	if p == nil {
		_, ok = w.sw.sessions.HandleHandshake(from, b)
		return ok
	}
	h := &p.handshakes
	h.mu.Lock() // the engine's answer waits until its way is known
	why, ok := w.sw.sessions.HandleHandshake(from, b)
	repeated := why == crypto.RefusedReplay && crypto.Answers(h.response, b)
	if ok || repeated && time.Since(h.cameAt) < replyWindow {
		h.came, h.cameAt = w.wayBack(p), time.Now()
	} else {
		repeated = false
	}
	back, response := h.came, h.response
	if repeated {
		h.response = nil // once: anyone on the path can repeat an initiation
	}
	h.mu.Unlock()
	if repeated {
		w.sw.control.send(p.vtep, back, response)
	}
	// A message that came on both ways is no fault.
	return ok || repeated || w.relayed && (why == crypto.RefusedReplay || why == crypto.RefusedUnexpected)
}

// wayBack returns the way on which the current handshake message came. Between nodes with real
// addresses, sealed packets take it too until probes decide.
func (w *inbound) wayBack(p *path) way {
	switch {
	case w.relayed:
		p.mode.CompareAndSwap(modeNative, modeDoubt)
		return way{}
	case !p.crosses && w.run.from == p.vtep:
		p.mode.CompareAndSwap(modeDoubt, modeNative)
		return way{to: p.native, native: true}
	}
	return way{to: udp.NewAddr(netip.AddrPortFrom(w.run.from, w.port))}
}

// SendControl sends a session message to a node. It is [crypto.Config].Send, and does not keep b.
func (s *Switch) SendControl(to netip.Addr, b []byte) {
	p := s.path(to)
	kind, _ := crypto.ParseType(b)
	switch {
	case !s.foreign(to):
	case p == nil && s.crosses(to):
		s.control.send(to, way{}, b)
	case p == nil:
		s.control.send(to, way{to: udp.NewAddr(netip.AddrPortFrom(to, s.cfg.PeerPort)), native: true}, b)
	case kind == crypto.Initiation:
		s.initiate(p, slices.Clone(b))
	default:
		s.control.send(to, p.replyWay(b), b)
	}
}

// initiate sends an initiation, and repeats it on another way unless it is answered soon.
func (s *Switch) initiate(p *path, b []byte) {
	first := p.usualWay()
	delay := repeatAfter
	if !s.control.send(p.vtep, first, b) {
		delay = 0
	}
	if other, ok := p.otherWay(first); ok {
		time.AfterFunc(delay, func() {
			if s.sessions.Awaits(b) {
				s.control.send(p.vtep, other, b)
			}
		})
	}
}

// SessionsChanged tells the switch that a session began or ended, so that packets
// waiting for one are sent. It does not block. Use it as [crypto.Config].Changed.
func (s *Switch) SessionsChanged() { s.retrier.retrySoon() }

// A Via says how [Switch.SendVia] sends a message.
type Via struct {
	// To is the destination. If it is not valid, [Traversal.Relay] gets the message.
	To netip.AddrPort
	// Native sends from a source port, as packets to VTEPs go, instead of the data port.
	Native bool
	// VXLAN puts the message inside VXLAN. It is for the native way to a node with [PathInfo.VXLANProbes].
	VXLAN bool
	// Relayed means that To is a relay over UDP.
	Relayed bool
	// DontFragment is for probes of the path MTU.
	DontFragment bool
}

// MessageOverhead is the number of bytes in a datagram besides its message about paths.
const MessageOverhead = crypto.HeaderLen + shimLen + crypto.TagLen

// SendMessage seals a message about paths for the node of a VTEP, and sends it from the data port
// to an address and port; if to is not valid, via a relay. It returns false if there is no session
// with the node yet, or the message could not be sent.
func (s *Switch) SendMessage(vtep netip.Addr, to netip.AddrPort, message []byte) bool {
	return s.SendVia(vtep, Via{To: to}, message)
}

// SendVia is like [Switch.SendMessage], with more choices.
func (s *Switch) SendVia(vtep netip.Addr, via Via, message []byte) bool {
	p := s.path(vtep)
	if p == nil {
		return false
	}
	session := p.session()
	if session == nil {
		return false
	}
	counter, ok := session.Reserve(1)
	if !ok {
		return false
	}
	datagram := make([]byte, MessageOverhead+len(message))
	copy(datagram[crypto.HeaderLen+shimLen:], message)
	session.Seal(datagram, len(datagram), counter)
	if via.Relayed {
		datagram[0] = relayedTransport
	}
	if via.VXLAN {
		// The node may know of a shared network before this one does.
		datagram = wrapProbe(cmp.Or(p.node.Load().probeVNI, encap.MaxVNI), datagram)
	}
	return s.control.send(vtep, way{to: optionalAddr(via.To), native: via.Native, probe: via.DontFragment}, datagram)
}

// A control sends messages of sessions and about paths, which belong to no network.
type control struct {
	sw    *Switch
	shard int // index of its counters

	mu     sync.Mutex
	sender *udp.Sender // nil: the switch is closed
}

// send sends a message to the node of a VTEP.
func (c *control) send(vtep netip.Addr, w way, b []byte) (ok bool) {
	var err error
	if w.to != nil {
		err = c.sendUDP(w, b)
	} else if !c.sw.traversal.Relay(vtep, b) {
		err = errNoRelay
	}
	if err != nil && w.to != nil && !w.native || err != nil && w.probe {
		return false // an attempt at a candidate or a size that this machine cannot send: no packet is lost
	}
	l := &c.sw.strays[c.shard]
	l.originated.add(1, len(b))
	if err != nil {
		l.drop(sendDrop(err), 1)
		return false
	}
	l.wireOut.add(1, len(b))
	if w.to != nil {
		c.sw.tapSent(w.to, b, len(b))
	}
	return true
}

func (c *control) sendUDP(w way, b []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sender == nil {
		return udp.ErrClosed
	}
	port := c.sender.DataPort()
	if w.native {
		port = 0
	}
	if w.probe {
		return c.sender.SendProbe(w.to, port, b)
	}
	_, err := c.sender.SendFlows(w.to, port, b, len(b), encap.ECNNotECT, 0)
	return err
}

// close makes later messages fail, because the sockets are about to be closed.
func (c *control) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sender = nil
}
