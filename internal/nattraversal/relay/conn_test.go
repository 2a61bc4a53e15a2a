package relay

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
)

// A connection whose queue never fills still loses a packet when its delay lasts, and counts it.
func TestStandingQueueDrops(t *testing.T) {
	r := New(Config{Addr: server1})
	c := &conn{relay: r}
	packet := make([]byte, maxPayload)
	for range 4 * 7 { // four chunks
		if c.enqueue(Sealed, netip.Addr{}, packet, false) != nil {
			t.Fatal("a drop before any delay")
		}
	}
	for _, after := range []time.Duration{time.Second, 2 * time.Second} {
		_, chunk := c.take(r.now() + int64(after))
		c.release(chunk, true)
	}
	for range 2 {
		r.enqueue(c, encap.NodeAddr("alice"), Sealed, packet)
	}
	s, waiting := r.Stats(), c.queue.Discard()
	if s.Dropped != (Dropped{QueueFull: 1}) || s.Sent != 2*7 || waiting != 2*7+1 {
		t.Errorf("%+v, and %d packets wait; want one drop", s, waiting)
	}
}

// Packets that are still too old after CoDel's first drop expire, and are counted.
func TestOldPacketsExpire(t *testing.T) {
	r := New(Config{Addr: server1})
	c := &conn{relay: r}
	for range 6 * 7 { // six chunks
		c.enqueue(Sealed, netip.Addr{}, make([]byte, maxPayload), false)
	}
	for _, after := range []time.Duration{time.Second, 2 * time.Second, 3 * time.Second} {
		_, chunk := c.take(r.now() + int64(after))
		c.release(chunk, true)
	}
	if s := r.Stats(); s.Dropped != (Dropped{QueueFull: 3 * 7}) || s.Sent != 3*7 {
		t.Errorf("%+v; want three chunks sent and three dropped", s)
	}
}

// On a long path a delay has to last four of the shortest round trips before a packet is dropped.
func TestLongPathDropsLater(t *testing.T) {
	const ms = time.Millisecond
	r := New(Config{Addr: server1})
	c := &conn{relay: r}
	for _, rtt := range []time.Duration{300 * ms, 100 * ms, 500 * ms} {
		now := r.now()
		c.answered(now, binary.BigEndian.AppendUint64(nil, uint64(now-int64(rtt))))
	}
	packet := make([]byte, maxPayload)
	for range 4 * 7 { // four chunks
		c.enqueue(Sealed, netip.Addr{}, packet, false)
	}
	late := r.now() + int64(time.Second)
	for _, after := range []time.Duration{0, 399 * ms, 400 * ms} {
		_, chunk := c.take(late + int64(after))
		c.release(chunk, true)
		if dropped := c.enqueue(Sealed, netip.Addr{}, packet, false) != nil; dropped != (after == 400*ms) {
			t.Errorf("after a delay that lasted %v: dropped %t", after, dropped)
		}
	}
}

// The first packet after a quiet time has the connections checked. Later ones do not.
func TestFirstPacketChecksConnections(t *testing.T) {
	r := New(Config{Addr: server1})
	packet := append([]byte{byte(crypto.Transport)}, make([]byte, crypto.Overhead+40)...)
	checks := func(after time.Duration) bool {
		r.touch(Sealed, packet, r.active.Load()+int64(after))
		select {
		case <-r.wake:
			return true
		default:
			return false
		}
	}
	if !checks(2 * activeTime) {
		t.Error("no check after a quiet time")
	}
	if checks(activeTime / 2) {
		t.Error("a check while packets flow")
	}
}

// Each new node makes a handshake with each idle one. That must not make their connections ping as
// if packets flowed.
func TestUpkeepCausesNoPings(t *testing.T) {
	datagram := func(kind crypto.MessageType, size int) []byte {
		return append([]byte{byte(kind)}, make([]byte, size-1)...)
	}
	for name, c := range map[string]struct {
		datagram []byte
		want     time.Duration
	}{
		"initiation": {datagram(crypto.Initiation, crypto.HandshakeLen), idlePing},
		"response":   {datagram(crypto.Response, crypto.HandshakeLen), idlePing},
		"keepalive":  {datagram(crypto.Transport, crypto.Overhead), idlePing},
		"packet":     {datagram(crypto.Transport, crypto.Overhead+40), activePing},
	} {
		r := New(Config{Addr: server1})
		conn := &conn{relay: r}
		conn.enqueue(Sealed, netip.Addr{}, c.datagram, false)
		conn.silentSince.Store(0) // the answer has come
		if got := time.Duration(conn.nextPing(r.now())); got != c.want {
			t.Errorf("after a %s the next ping is due at %v, want %v", name, got, c.want)
		}
		conn.queue.Discard()
	}
}
