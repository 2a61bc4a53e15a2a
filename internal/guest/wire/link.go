package wire

import (
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// Frames on the TLS connection: | type 1 | length 3 | payload |
const (
	frameHeaderLen = 4

	frameMessage = 1 // JSON
	framePackets = 2 // | size 2 | packets of that size, the last maybe shorter |
	framePing    = 3 // from the guest, empty
	framePong    = 4
	frameBarrier = 5 // from the guest: | counter 8 |
	frameOffer   = 6 // these three replace the keys: see keys.go
	frameAnswer  = 7
	frameConfirm = 8

	// Limits of a message in bytes.
	maxFromGuest   = 8 << 10
	maxFromManager = 4 << 20

	// writeTimeout ends a link whose other end does not read.
	writeTimeout = 30 * time.Second
)

// Times on which both ends rely.
const (
	// KeepAlive is the longest time between two pings of a guest.
	KeepAlive = 25 * time.Second
	// NamedKeepAlive is the same while it has DNS names, if it has promised so: see [Attach].
	NamedKeepAlive = 3 * time.Second
	// ReplacingKeepAlive is the same while it replaces a service.
	ReplacingKeepAlive = 1500 * time.Millisecond
)

// ErrProtocol is wrapped by errors about what the other end has sent.
var ErrProtocol = errors.New("protocol error")

var errClockJumped = errors.New("the clock has jumped: this machine was suspended, or reverted to a snapshot")

// Config describes one end of a link.
type Config struct {
	// Conn has completed its handshake. The link owns it.
	Conn *tls.Conn
	// Manager is set at the manager's end.
	Manager bool
	// Deliver gets each received super-packet, an IPv4 packet after virtio metadata, and the number of
	// its wire packets. It may change the frame, and must neither keep it nor block. Two goroutines
	// call it.
	Deliver  func(frame []byte, packets int)
	Counters *Counters
	// Budget limits the send queues of many links together. It may be nil.
	Budget *sendq.Budget
	// RoundTrip estimates the connection's round-trip time for systems whose kernel does not. It may be 0.
	RoundTrip time.Duration
	// Pong gets the round trip of each ping. It may be nil, and must not block.
	Pong func(roundTrip time.Duration)
}

// A Link is one connection between a guest and a manager. One goroutine calls Read; all other methods
// are safe for concurrent use.
type Link struct {
	cfg   Config
	born  time.Time
	queue sendQueue
	held  heldBatch
	path  atomic.Pointer[path] // nil: no UDP

	clockChecked atomic.Pointer[time.Time]

	heard     atomic.Uint64 // frames
	lastHeard atomic.Int64  // on the TLS connection; like all times of a link, since born
	pings     pings
	roundTrip atomic.Int64
}

// New returns a link that uses only the TLS connection, until [Link.UseUDP].
func New(cfg Config) *Link {
	l := &Link{cfg: cfg, born: time.Now(), queue: sendQueue{frames: sendq.Queue{Budget: cfg.Budget}}}
	if cfg.Conn != nil { // tests of datagrams have none
		sendq.LimitUnsent(cfg.Conn)
		l.queue.observeRTT(cmp.Or(sendq.SocketRTT(cfg.Conn), cfg.RoundTrip))
	}
	return l
}

func (l *Link) now() int64 { return int64(time.Since(l.born)) }

// Silence returns for how long nothing has come on the TLS connection.
func (l *Link) Silence() time.Duration { return time.Duration(l.now() - l.lastHeard.Load()) }

// Heard returns the number of frames that have come on the TLS connection. Unlike times it tells whether one
// has come after an event: Windows' clock moves in steps of up to 15.6 ms.
func (l *Link) Heard() uint64 { return l.heard.Load() }

// Read returns the next message. Until then it delivers packets and answers pings.
func (l *Link) Read() (*Message, error) {
	var header [frameHeaderLen]byte
	for {
		if _, err := io.ReadFull(l.cfg.Conn, header[:]); err != nil {
			return nil, err
		}
		l.heard.Add(1)
		l.lastHeard.Store(l.now())
		m, err := l.readFrame(l.cfg.Conn, header)
		if m != nil || err != nil {
			return m, err
		}
	}
}

// readFrame reads what follows a header.
func (l *Link) readFrame(r io.Reader, header [frameHeaderLen]byte) (*Message, error) {
	kind, length := header[0], int(binary.BigEndian.Uint32(header[:])&0xffffff)
	switch {
	case kind == frameMessage:
		return l.readMessage(r, length)
	case kind == framePackets:
		return nil, l.readPackets(r, length)
	case kind == framePing && length == 0 && l.cfg.Manager:
		l.maintainKeys()
		return nil, l.write(appendHeader(nil, framePong, 0))
	case kind == framePong && length == 0 && !l.cfg.Manager:
		l.handlePong()
		l.maintainKeys()
		return nil, nil
	case kind == frameBarrier && length == barrierLen && l.cfg.Manager:
		return nil, l.readBarrier(r)
	case kind == frameOffer && length == offerLen && !l.cfg.Manager,
		kind == frameAnswer && length == publicKeyLen && l.cfg.Manager,
		kind == frameConfirm && length == 0 && !l.cfg.Manager:
		return nil, l.readRekey(r, kind, length)
	}
	return nil, fmt.Errorf("%w: unexpected frame of type %d with %d bytes", ErrProtocol, kind, length)
}

func (l *Link) maintainKeys() {
	if p := l.path.Load(); p != nil {
		p.maintainKeys()
	}
}

func (l *Link) readMessage(r io.Reader, length int) (*Message, error) {
	limit := maxFromManager
	if l.cfg.Manager {
		limit = maxFromGuest
	}
	if length > limit {
		return nil, fmt.Errorf("%w: message is too large: %d bytes", ErrProtocol, length)
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	m := new(Message)
	if err := json.Unmarshal(b, m); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return m, nil
}

// Write sends messages together. It blocks while the connection is full. After an error the link is
// closed.
func (l *Link) Write(messages ...*Message) error {
	var b []byte
	for _, m := range messages {
		text, _ := json.Marshal(m) // it has only plain fields
		b = append(appendHeader(b, frameMessage, len(text)), text...)
	}
	return l.write(b)
}

func appendHeader(b []byte, kind byte, length int) []byte {
	return binary.BigEndian.AppendUint32(b, uint32(kind)<<24|uint32(length))
}

// write sends whole frames. crypto/tls keeps the bytes of one call together.
func (l *Link) write(frames []byte) error {
	err := errClockJumped // TLS would repeat nonces too
	if !l.clockJumped() {
		err = l.cfg.Conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	}
	if err == nil {
		_, err = l.cfg.Conn.Write(frames)
	}
	if err != nil {
		l.Abort()
	}
	return err
}

// Abort makes Read and all writes fail. It does not block.
func (l *Link) Abort() { _ = l.cfg.Conn.NetConn().Close() }

// Close ends the link and its goroutine. Queued packets are dropped.
func (l *Link) Close() {
	l.Abort()
	if p := l.path.Swap(nil); p != nil {
		p.dropKeys()
	}
	l.Release()
	l.queue.close()
}
