package wire

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"golang.zx2c4.com/wireguard/replay"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/crypto/keylife"
	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// Datagrams: | type 1 | index 3 | counter 8 | sealed payload | tag 16 |
//
// The header is the nonce and the associated data.
const (
	overhead = aead.HeaderLen + aead.TagLen

	datagramPacket = 1 // an IP packet
	datagramProbe  = 2 // from the guest: | cookie 8 | zeros up to MTU |
	datagramAck    = 3 // the answer, of the same size

	// MaxIndex is the largest index of a link.
	MaxIndex = 1<<24 - 1

	// While packets flow, the guest probes once in probeInterval. UDP is used for pathLifetime after
	// a probe has passed. An idle link sends no datagram, and its next packet takes the TLS connection.
	probeInterval = int64(time.Second)
	pathLifetime  = int64(3500 * time.Millisecond)
	never         = math.MinInt64 / 2

	// A link's acks to addresses that have not returned their cookie: a burst, and then one in an interval.
	unverifiedBurst    = 5
	unverifiedInterval = 2 * time.Second
)

// A path is the UDP side of a link.
//
// An ack has a cookie for the address from which the probe came. The guest's next probes repeat it, and
// only such a probe makes the manager send to that address. So both directions pass full-size datagrams
// before they get packets. A guest that forges its source can aim only a few acks at a third party, none
// larger than its probe.
type path struct {
	link       *Link
	socket     *Socket
	cipher     string
	newAEAD    func([aead.KeyLen]byte) (aead.AEAD, error)
	limits     keylife.Limits
	keys       atomic.Pointer[keys] // for sending
	rekey      rekeyState
	counter    atomic.Uint64 // of the next datagram
	received   atomic.Uint64 // the highest counter that has opened
	noGSO      gso.Fallback
	window     replay.Filter // of the socket's goroutine
	cookieKey  [16]byte      // of the manager
	barrier    barrier       // of the manager
	unverified *rate.Limiter // of the manager

	to        atomic.Pointer[netip.AddrPort] // zero at the guest, whose socket is connected
	cookie    atomic.Uint64                  // of the last ack
	lastProbe atomic.Int64
	lastProof atomic.Int64 // that UDP passes
}

// UseUDP lets packets travel in datagrams whenever those pass. The index must not be in use on the
// socket. aes selects AES-256-GCM instead of ChaCha20-Poly1305.
func (l *Link) UseUDP(socket *Socket, index uint32, aes bool) error {
	material, err := l.exportKeys()
	if err != nil {
		return fmt.Errorf("keys for UDP: %w", err)
	}
	p, err := newPath(l, material, index, aes)
	if err != nil {
		return fmt.Errorf("keys for UDP: %w", err)
	}
	p.socket = socket
	if !socket.add(p.keys.Load()) {
		return fmt.Errorf("index %d is in use", index)
	}
	l.path.Store(p)
	p.probeIfDue(l.now())
	return nil
}

// newPath returns a path with its first keys.
func newPath(l *Link, material []byte, index uint32, aes bool) (*path, error) {
	p := &path{link: l, cipher: "chacha20-poly1305", newAEAD: aead.NewChaCha20Poly1305, limits: keylife.ChaCha20Poly1305()}
	if aes {
		p.cipher, p.newAEAD, p.limits = "aes-256-gcm", aead.NewAES256GCM, keylife.AESGCM(keylife.SmallDatagram)
	}
	k, err := p.newKeys(material, index)
	if err != nil {
		return nil, err
	}
	p.keys.Store(k)
	rand.Read(p.cookieKey[:])
	p.barrier.progress = make(chan struct{}, 1)
	p.unverified = rate.NewLimiter(rate.Every(unverifiedInterval), unverifiedBurst)
	p.to.Store(new(netip.AddrPort))
	p.lastProbe.Store(never)
	p.lastProof.Store(never)
	return p, nil
}

// UDP reports whether the last probes have passed, so that packets travel in datagrams or soon will.
//
// It is for reports, and measures the proof's age at the last probe. An idle link sends no probes, so by the clock
// it would seem to have lost UDP. Packets go by [path.proved] instead.
func (l *Link) UDP() bool {
	p := l.path.Load()
	return p != nil && p.lastProof.Load() != never && p.lastProbe.Load()-p.lastProof.Load() < pathLifetime
}

// Cipher returns what seals packets now: the AEAD of datagrams, or "TLS".
func (l *Link) Cipher() string {
	if p := l.path.Load(); p != nil && l.UDP() {
		return p.cipher
	}
	return "TLS"
}

// usable reports whether a packet should travel in a datagram now.
func (p *path) usable(now int64) bool {
	p.probeIfDue(now)
	return p.proved(now)
}

// proved reports whether UDP has passed just now. An older proof is not enough for a packet: a NAT may have
// forgotten the mapping while the link was idle.
func (p *path) proved(now int64) bool { return now-p.lastProof.Load() < pathLifetime }

// probeIfDue is called for packets in both directions. A manager only notes the time, for [Link.UDP].
func (p *path) probeIfDue(now int64) {
	last := p.lastProbe.Load()
	if now-last >= probeInterval && p.lastProbe.CompareAndSwap(last, now) && !p.link.cfg.Manager {
		p.probe(now)
	}
}

func (p *path) probe(now int64) {
	cookie := uint64(0)
	if p.proved(now) {
		cookie = p.cookie.Load()
	}
	p.sendProbe(datagramProbe, cookie, netip.AddrPort{})
}

func (p *path) sendProbe(kind byte, cookie uint64, to netip.AddrPort) {
	d := make([]byte, MTU+overhead)
	binary.BigEndian.PutUint64(d[aead.HeaderLen:], cookie)
	if !p.seal(kind, d, len(d)) {
		p.link.Abort()
		return
	}
	_, _ = p.socket.udp.write([]sendq.Run{{Data: d, Size: len(d)}}, to) // a lost probe is the answer
}

// handleProbe takes an opened datagram that has no packet.
func (p *path) handleProbe(d []byte, from netip.AddrPort) {
	now, manager := p.link.now(), p.link.cfg.Manager
	want := byte(datagramAck)
	if manager {
		want = datagramProbe
	}
	if len(d) != MTU+overhead || d[0] != want {
		p.link.cfg.Counters.Drop(DropMalformed, 1)
		return
	}
	cookie := binary.BigEndian.Uint64(d[aead.HeaderLen:])
	if !manager {
		news := p.cookie.Swap(cookie) != cookie || !p.proved(now)
		p.lastProof.Store(now)
		if news {
			p.probe(now)
		}
		return
	}
	p.maintainKeys()
	p.barrier.probeArrived(binary.BigEndian.Uint64(d[4:]))
	right := p.cookieFor(from)
	if cookie == right {
		p.to.Store(&from)
		p.lastProof.Store(now)
	}
	if from != *p.to.Load() && !p.unverified.Allow() {
		p.link.cfg.Counters.Drop(DropUnverified, 1)
		return
	}
	p.sendProbe(datagramAck, right, from)
}

func (p *path) cookieFor(addr netip.AddrPort) uint64 {
	b, _ := addr.AppendBinary(p.cookieKey[:]) // it never fails
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

// seal writes the headers and seals. It reports false if the key is used up.
func (p *path) seal(kind byte, run []byte, size int) bool {
	k, count := p.keys.Load(), uint64((len(run)+size-1)/size)
	counter := p.counter.Add(count) - count
	if !k.maySeal(counter + count) {
		return false
	}
	for at := 0; at < len(run); at += size {
		binary.BigEndian.PutUint32(run[at:], uint32(kind)<<24|k.index)
		binary.BigEndian.PutUint64(run[at+4:], counter)
		counter++
	}
	k.sealer.Seal(run, size)
	return true
}
