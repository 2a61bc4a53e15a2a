package traffic

import (
	"context"
	"encoding/binary"
	"net"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
)

const (
	// echoSize is the length of a message in bytes: ICMP's header and 56 bytes of
	// data as in ping(8), or the same length of UDP payload.
	echoSize = 64
	// lastEcho is how long to wait for answers after the last request.
	lastEcho = time.Second
	// maxEchoes is the number of requests that a source remembers: the range of
	// sequence numbers.
	maxEchoes = 1 << 16
)

// NewRTTs returns an empty histogram for round trips in nanoseconds: up to ten
// seconds, three significant digits.
func NewRTTs() *hdrhistogram.Histogram {
	return hdrhistogram.New(1, (10 * time.Second).Nanoseconds(), 3)
}

// An echoLog holds the requests of a source that are not answered yet, and the
// round trips.
type echoLog struct {
	mu       sync.Mutex
	since    [maxEchoes]time.Time // by sequence number; zero: not sent, or answered
	pending  int
	answered uint64
	rtts     *hdrhistogram.Histogram
}

func newEchoLog() *echoLog { return &echoLog{rtts: NewRTTs()} }

func (l *echoLog) export() (answered uint64, rtt string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.answered == 0 {
		return 0, ""
	}
	text, err := l.rtts.Encode(hdrhistogram.V2CompressedEncodingCookieBase)
	if err != nil {
		return l.answered, "" // cannot fail: it is written to memory
	}
	return l.answered, string(text)
}

// sent records a request. If the one with the same number, 65,536 requests earlier,
// has no answer, it is lost.
func (l *echoLog) sent(seq uint16, since time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.since[seq].IsZero() {
		l.pending++
	}
	l.since[seq] = since
}

func (l *echoLog) received(seq uint16, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.since[seq].IsZero() {
		return // a duplicate answer
	}
	// Longer times are counted as the histogram's highest value.
	rtt := min(now.Sub(l.since[seq]).Nanoseconds(), l.rtts.HighestTrackableValue())
	_ = l.rtts.RecordValue(rtt)
	l.since[seq] = time.Time{}
	l.pending--
	l.answered++
}

// waiting reports whether a request has no answer yet.
func (l *echoLog) waiting() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.pending > 0
}

// An echoKind is the protocol of echo requests: ICMP, ICMPv6 or UDP.
type echoKind struct {
	icmp           bool
	request, reply byte // ICMP types
}

// runEcho sends echo requests on a fixed schedule. Neither late answers nor late
// requests delay the following requests.
func (s *Source) runEcho(ctx context.Context) error {
	conn, kind, err := s.dialEcho()
	if err != nil {
		return err
	}
	file, err := blocking(conn)
	if err != nil {
		return err
	}
	defer file.Close()
	// A raw socket has no shutdown that wakes its reader, so reads time out
	// regularly.
	timeout := unix.NsecToTimeval((20 * time.Millisecond).Nanoseconds())
	if err := unix.SetsockoptTimeval(int(file.Fd()), unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	// Both goroutines block in system calls. Without Ps of their own, one would wait up to 10 ms for the other's.
	defer sched.Reserve(2)()
	id := uint16(os.Getpid())
	listening, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var g errgroup.Group
	g.Go(func() error { return s.receiveEcho(listening, int(file.Fd()), kind, id) })
	g.Go(func() error {
		defer stop()
		s.sendEcho(ctx, int(file.Fd()), kind, id)
		for end := time.Now().Add(lastEcho); s.echo.waiting() && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		return nil
	})
	return g.Wait()
}

func (s *Source) dialEcho() (conn syscallConn, kind echoKind, err error) {
	if s.spec.EchoUDP {
		conn, err = net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(GreetAddr(s.spec.To)))
		return conn, echoKind{}, err
	}
	network := "ip4:icmp"
	kind = echoKind{icmp: true, request: 8, reply: 0} // RFC 792
	if s.spec.To.Addr().Is6() {
		network = "ip6:ipv6-icmp"
		kind.request, kind.reply = 128, 129 // RFC 4443 §4
	}
	conn, err = net.DialIP(network, nil, &net.IPAddr{IP: s.spec.To.Addr().AsSlice()})
	return conn, kind, err
}

func (s *Source) sendEcho(ctx context.Context, fd int, kind echoKind, id uint16) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	msg := make([]byte, echoSize)
	msg[0] = kind.request
	binary.BigEndian.PutUint16(msg[4:], id)
	start := time.Now()
	for n := 0; ctx.Err() == nil; n++ {
		due := start.Add(time.Duration(n) * s.spec.EchoInterval)
		for wait := time.Until(due); wait > 0 && ctx.Err() == nil; wait = time.Until(due) {
			gap := unix.NsecToTimespec(min(wait, 20*time.Millisecond).Nanoseconds())
			_ = unix.Nanosleep(&gap, nil) // may return early after a signal: the loop checks the time
		}
		seq := uint16(n)
		binary.BigEndian.PutUint16(msg[6:], seq)
		binary.BigEndian.PutUint16(msg[2:], 0)
		// The kernel calculates the checksum of ICMPv6, which covers a
		// pseudo-header. For ICMPv4 we do it.
		binary.BigEndian.PutUint16(msg[2:], checksum(msg))
		s.echo.sent(seq, s.startOf(due))
		_, _ = unix.Write(fd, msg) // a refused message counts as lost
		s.packets.Add(1)
	}
}

// startOf returns the start of the round trip of a request that is sent now. If the
// request is late by a whole interval or more, it starts when it was due: otherwise
// a sender that is delayed, perhaps by the system under test, would hide the round
// trips of the requests that it did not send ("coordinated omission"; G. Tene, How
// NOT to Measure Latency, 2013). Shorter delays come from the timer.
func (s *Source) startOf(due time.Time) time.Time {
	now := time.Now()
	if now.Sub(due) >= s.spec.EchoInterval {
		return due
	}
	return now
}

func (s *Source) receiveEcho(ctx context.Context, fd int, kind echoKind, id uint16) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	buf := make([]byte, 2048)
	for ctx.Err() == nil {
		n, err := unix.Read(fd, buf)
		now := time.Now()
		if err != nil {
			continue // the timeout, or an ICMP error for an earlier request
		}
		msg := buf[:n]
		if kind.icmp && kind.reply == 0 && n > 20 { // raw IPv4 sockets deliver the IP header too
			msg = msg[min(int(msg[0]&0xf)*4, n):]
		}
		if len(msg) == echoSize && msg[0] == kind.reply && binary.BigEndian.Uint16(msg[4:]) == id {
			s.echo.received(binary.BigEndian.Uint16(msg[6:]), now)
		}
	}
	return nil
}

// checksum is the Internet checksum (RFC 1071) of b, whose length is even.
func checksum(b []byte) uint16 {
	var sum uint32
	for i := 0; i < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
