package wire

import (
	"net/netip"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/ovnd/ovnd/crypto/keylife"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// udpPair returns two ends that use UDP, and a channel that is closed when the link has ended.
func udpPair(t *testing.T) (guest, manager *end, ended chan struct{}) {
	guest, manager = newPair(t, nil)
	manager.useUDP(t, listenUDP(t), true)
	guest.useUDP(t, dialUDP(t, manager.udp), true)
	eventually.Within(patience).True(t, "both ends use UDP", func() bool { return guest.UDP() && manager.UDP() })
	ended = make(chan struct{})
	go guest.Read()
	go func() { manager.Read(); close(ended) }()
	return guest, manager, ended
}

// age makes the keys of an end older.
func (e *end) age(by time.Duration) { e.changeKeys(func(k *keys) { k.since -= int64(by) }) }

func (e *end) changeKeys(change func(*keys)) {
	p := e.path.Load()
	p.rekey.mu.Lock()
	defer p.rekey.mu.Unlock()
	k := p.keys.Load()
	k = &keys{path: p, index: k.index, sealer: k.sealer, opener: k.opener, since: k.since, firstSent: k.firstSent, firstReceived: k.firstReceived}
	change(k)
	p.keys.Store(k)
}

// A noPoller never reads.
type noPoller struct{}

func (noPoller) Poll(int, func() (int, bool)) (func(), error) { return func() {}, nil }

func (e *end) index() uint32 { return e.path.Load().keys.Load().index }

func (e *end) indexes() int {
	s := e.path.Load().socket
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.keys)
}

func (e *end) sendByte() { e.Send([][]byte{tcpFrame([]byte{1}, 1360)}) }

// sealedByte returns a datagram that the end has not sent.
func (e *end) sealedByte() []byte {
	plan, _, _ := planOf(tcpFrame([]byte{1}, 1360))
	d := make([]byte, plan.Len()+overhead)
	plan.Put(d, make([]byte, 12), 16, 0, 1)
	e.path.Load().seal(datagramPacket, d, len(d))
	return d
}

func TestRekeyLosesNoPacket(t *testing.T) {
	guest, manager, _ := udpPair(t)
	limit := manager.path.Load().limits.Rekey
	for _, makeDue := range slices.Repeat([]func(){
		func() { manager.age(keylife.RekeyAfter) },
		func() { manager.path.Load().counter.Add(limit) },
		func() { guest.path.Load().counter.Add(limit) },
	}, 10) {
		old, sealer := guest.index(), guest.path.Load().keys.Load().sealer
		makeDue()
		eventually.Within(patience).True(t, "both ends have new keys", func() bool {
			guest.Ping()
			guest.sendByte()
			manager.sendByte()
			guest.take(t, 1)
			manager.take(t, 1)
			return guest.index() != old && guest.index() == manager.index()
		})
		before, after := make([]byte, overhead), make([]byte, overhead)
		sealer.Seal(before, overhead)
		guest.path.Load().keys.Load().sealer.Seal(after, overhead)
		if slices.Equal(before, after) {
			t.Fatal("only the index is new")
		}
	}
	exchange(t, guest, manager)

	guest.age(time.Duration(previousKeysTTL))
	manager.age(time.Duration(previousKeysTTL))
	guest.Ping()
	eventually.Within(patience).True(t, "the old keys are gone", func() bool { return guest.indexes()+manager.indexes() == 2 })
}

// A datagram that was on its way while the keys changed still arrives after further pings.
func TestOldKeysOutliveTheChange(t *testing.T) {
	guest, manager, _ := udpPair(t)
	old, late := guest.index(), guest.sealedByte()
	manager.age(keylife.RekeyAfter)
	guest.Ping()
	eventually.Within(patience).True(t, "new keys", func() bool { return guest.index() != old })
	socket, r := manager.path.Load().socket, newReceiver()
	socket.SetPoller(noPoller{})
	manager.path.Load().maintainKeys()
	socket.handle(r, late, len(late), netip.AddrPort{})
	r.flush()
	if s := manager.counters.Stats(); s.RxPackets != 1 {
		t.Errorf("of one packet: %+v", s)
	}
}

// The kernel joins a datagram of the old keys and one of the new.
func TestRunOfTwoKeys(t *testing.T) {
	guest, manager, _ := udpPair(t)
	old, first := guest.index(), guest.sealedByte()
	manager.age(keylife.RekeyAfter)
	guest.Ping()
	eventually.Within(patience).True(t, "new keys", func() bool { return guest.index() != old })
	socket, r := manager.path.Load().socket, newReceiver()
	socket.SetPoller(noPoller{})
	socket.handle(r, slices.Concat(first, guest.sealedByte()), len(first), netip.AddrPort{})
	r.flush()
	if s := manager.counters.Stats(); s.RxPackets != 2 {
		t.Errorf("of two packets: %+v", s)
	}
}

func TestKeysEnd(t *testing.T) {
	const safe = 1 << 28
	jump := func(e *end) {
		checked := time.Now()
		*(*uint64)(unsafe.Pointer(&checked)) -= 10 << 30 // the seconds of the wall clock alone
		e.clockChecked.Store(&checked)
	}
	for name, do := range map[string]func(guest, manager *end){
		"too many datagrams sent": func(_, m *end) { m.path.Load().counter.Store(safe); m.sendByte() },
		"too many datagrams received": func(g, _ *end) {
			g.path.Load().counter.Store(safe)
			g.changeKeys(func(k *keys) { k.firstSent = safe }) // it does not know the limit
			g.sendByte()
		},
		"too many forgeries": func(g, m *end) {
			m.path.Load().keys.Load().failed.Store(1<<52 - 1)
			d := g.sealedByte()
			d[20] ^= 1
			dialUDP(t, m.udp).Write(d)
		},
		"expired keys":                  func(g, _ *end) { g.age(keylife.RejectAfter); g.sendByte() },
		"a jump before a datagram":      func(g, _ *end) { jump(g); g.sendByte() },
		"a jump before a TLS record":    func(g, _ *end) { jump(g); g.Ping() },
		"a jump before one is received": func(g, m *end) { jump(m); g.sendByte() },
	} {
		t.Run(name, func(t *testing.T) {
			guest, manager, ended := udpPair(t)
			do(guest, manager)
			eventually.Within(patience).True(t, "the link ends", func() bool { return wakeup.Closed(ended) })
		})
	}
}

func TestAnswerWithoutOffer(t *testing.T) {
	guest, _, ended := udpPair(t)
	guest.write(append(appendHeader(nil, frameAnswer, publicKeyLen), count(1, publicKeyLen)...))
	eventually.Within(patience).True(t, "the link ends", func() bool { return wakeup.Closed(ended) })
}
