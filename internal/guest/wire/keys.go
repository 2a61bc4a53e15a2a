package wire

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/crypto/keylife"
)

/* The keys of datagrams

The first keys come from the TLS connection. The manager replaces them with three frames:

	offer    from the manager: | index 4 | X25519 key 32 |   the guest can then receive with the new keys
	answer   from the guest:   | X25519 key 32 |             the manager receives and sends with them
	confirm  from the manager, empty                         the guest sends with them

Each end receives with a key before the other sends with it, and for some time after, so no datagram is lost.
Counters and the replay window continue. A link whose keys reach a limit ends, and the guest connects again. */

const (
	exporterLabel = "EXPORTER-ovnd-guest-v1"
	rekeyLabel    = "ovnd guest rekey v1"

	publicKeyLen = 32
	offerLen     = 4 + publicKeyLen

	// previousKeysTTL is the least time for which replaced keys still open datagrams.
	previousKeysTTL = int64(10 * time.Second)
)

// keys are one generation of a path's keys.
type keys struct {
	path           *path
	index          uint32 // in the headers of both directions
	sealer, opener aead.AEAD
	failed         atomic.Uint64 // datagrams that did not open

	// When this end began to send with them: the time, and the counters of both directions.
	since                    int64
	firstSent, firstReceived uint64
}

// A rekeyState has the keys of a path besides those that it sends with.
type rekeyState struct {
	mu       sync.Mutex
	offer    *ecdh.PrivateKey // of the manager, until the guest answers
	index    uint32           // reserved for the offer
	next     *keys            // of the guest, until the manager confirms them
	previous *keys
	closed   bool
}

// newKeys takes the guest's key for sending, followed by the manager's.
func (p *path) newKeys(material []byte, index uint32) (k *keys, err error) {
	k = &keys{path: p, index: index}
	if k.sealer, err = p.newAEAD([aead.KeyLen]byte(material)); err != nil {
		return nil, err
	}
	if k.opener, err = p.newAEAD([aead.KeyLen]byte(material[aead.KeyLen:])); err != nil {
		return nil, err
	}
	if p.link.cfg.Manager {
		k.sealer, k.opener = k.opener, k.sealer
	}
	return k, nil
}

// exportKeys returns the material of the first keys.
func (l *Link) exportKeys() ([]byte, error) {
	state := l.cfg.Conn.ConnectionState()
	return state.ExportKeyingMaterial(exporterLabel, nil, 2*aead.KeyLen)
}

// agree returns the keys of an exchange. The connection's secrets stay in memory while it lasts, so they alone
// must not reveal the keys.
func (p *path) agree(own *ecdh.PrivateKey, public []byte, index uint32) (*keys, error) {
	theirs, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, err
	}
	secret, err := own.ECDH(theirs)
	if err != nil {
		return nil, err
	}
	salt, err := p.link.exportKeys()
	if err != nil {
		return nil, err
	}
	material, err := hkdf.Key(sha256.New, secret, salt, rekeyLabel, 2*aead.KeyLen)
	if err != nil {
		return nil, err
	}
	return p.newKeys(material, index)
}

// maySeal reports whether the keys may seal datagrams with counters below end.
func (k *keys) maySeal(end uint64) bool {
	l := k.path.link
	expired := l.now()-k.since >= int64(keylife.RejectAfter)
	return end-k.firstSent <= k.path.limits.Refuse && !expired && !l.clockJumped()
}

// noteOpened records the result of opening datagrams. It ends the link if the other end has sent too many with
// one key, or somebody has forged too many.
func (k *keys) noteOpened(highest uint64, forged int) {
	p := k.path
	if highest > p.received.Load() {
		p.received.Store(highest) // only the socket's goroutine writes it
	}
	first := p.keys.Load().firstReceived // before received is read, which is never less
	overused := p.received.Load()-first >= p.limits.Refuse
	attacked := forged > 0 && k.failed.Add(uint64(forged)) >= p.limits.Forgery
	if overused || attacked {
		p.link.Abort()
	}
}

// maintainKeys drops the previous keys when their time is over. A manager offers new keys when they are due.
// It is called for pings and probes, and does not block.
func (p *path) maintainKeys() {
	r, l := &p.rekey, p.link
	r.mu.Lock()
	defer r.mu.Unlock()
	k := p.keys.Load()
	age := l.now() - k.since
	if age >= previousKeysTTL {
		p.dropPreviousLocked()
	}
	used := max(p.counter.Load()-k.firstSent, p.received.Load()-k.firstReceived)
	due := age >= int64(keylife.RekeyAfter) || used >= p.limits.Rekey
	if !due || !l.cfg.Manager || r.offer != nil || r.closed {
		return
	}
	own, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return // the keys expire
	}
	r.offer, r.index = own, p.socket.reserve()
	frame := binary.BigEndian.AppendUint32(appendHeader(nil, frameOffer, offerLen), r.index)
	go l.write(append(frame, own.PublicKey().Bytes()...)) //nolint:errcheck // the reader gets the error
}

// readRekey reads the payload of a frame about keys, and answers it.
func (l *Link) readRekey(r io.Reader, kind byte, length int) error {
	payload := make([]byte, length)
	if _, err := io.ReadFull(r, payload); err != nil {
		return err
	}
	p := l.path.Load()
	if p == nil {
		return nil // the guest could not open its socket
	}
	reply, err := p.handleRekey(kind, payload)
	if err != nil {
		return fmt.Errorf("%w: new keys: %w", ErrProtocol, err)
	}
	if reply == nil {
		return nil
	}
	return l.write(reply)
}

func (p *path) handleRekey(kind byte, payload []byte) (reply []byte, err error) {
	r := &p.rekey
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed:
		return nil, nil
	case kind == frameOffer && r.next == nil:
		return p.answerLocked(binary.BigEndian.Uint32(payload)&MaxIndex, payload[4:])
	case kind == frameAnswer && r.offer != nil:
		k, err := p.agree(r.offer, payload, r.index)
		if err != nil {
			return nil, err
		}
		r.offer = nil
		p.sendWithLocked(k)
		return appendHeader(nil, frameConfirm, 0), nil
	case kind == frameConfirm && r.next != nil:
		p.sendWithLocked(r.next)
		r.next = nil
		return nil, nil
	}
	return nil, fmt.Errorf("frame of type %d is out of order", kind)
}

// answerLocked makes the guest receive with the keys of an offer.
func (p *path) answerLocked(index uint32, public []byte) (reply []byte, err error) {
	own, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	k, err := p.agree(own, public, index)
	if err != nil {
		return nil, err
	}
	p.dropPreviousLocked() // the manager may have given their index out again
	if !p.socket.add(k) {
		return nil, fmt.Errorf("index %d is in use", index)
	}
	p.rekey.next = k
	return append(appendHeader(nil, frameAnswer, publicKeyLen), own.PublicKey().Bytes()...), nil
}

// sendWithLocked makes k the keys for sending.
func (p *path) sendWithLocked(k *keys) {
	p.dropPreviousLocked()
	k.since, k.firstSent, k.firstReceived = p.link.now(), p.counter.Load(), p.received.Load()
	p.socket.set(k)
	p.rekey.previous = p.keys.Swap(k)
}

func (p *path) dropPreviousLocked() {
	if r := &p.rekey; r.previous != nil {
		p.socket.remove(r.previous.index)
		r.previous = nil
	}
}

// dropKeys frees the path's indexes.
func (p *path) dropKeys() {
	r := &p.rekey
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	p.dropPreviousLocked()
	p.socket.remove(p.keys.Load().index)
	if r.offer != nil {
		p.socket.remove(r.index)
	}
	if r.next != nil {
		p.socket.remove(r.next.index)
	}
}

// clockJumped reports whether the machine has been suspended or reverted since the link was last used.
func (l *Link) clockJumped() bool {
	now, before := time.Now(), l.clockChecked.Load()
	if before != nil && keylife.ClockJumped(*before, now) {
		return true
	}
	if before == nil || now.Sub(*before) > time.Minute { // some systems' clocks drift apart
		checked := now // a copy, so that only this one escapes to the heap
		l.clockChecked.Store(&checked)
	}
	return false
}
