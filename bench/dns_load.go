package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	typeA    = dns.TypeA
	typeAAAA = dns.TypeAAAA
	typePTR  = dns.TypePTR
)

const (
	dnsSockets = 4  // of a load at a fixed rate
	dnsClients = 64 // of a load without a rate: each waits for its answer
	// dnsTimeout is how long to wait for an answer.
	dnsTimeout = time.Second
	// dnsPacing is the interval at which the load at a fixed rate sends the queries
	// that are due.
	dnsPacing = 100 * time.Microsecond
)

// A dnsQuestion is the query of a load. An answer is valid only if it has this
// number of records.
type dnsQuestion struct {
	name    string
	qtype   uint16
	answers int
}

// A dnsLoad sends one query repeatedly: at a fixed rate, independently of the
// answers, or from a fixed number of clients that wait for each answer.
type dnsLoad struct {
	server   netip.AddrPort
	question dnsQuestion
	rate     int // queries per second; 0: as fast as the clients get answers
	window   time.Duration

	conns []*net.UDPConn
}

// dnsCounts are the results of a load.
type dnsCounts struct {
	sent int
	took time.Duration
	rtts []time.Duration // round trip of each answered query
}

func (l *dnsLoad) open(sockets int) error {
	for range sockets {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(l.server))
		if err != nil {
			return err
		}
		l.conns = append(l.conns, conn)
	}
	return nil
}

func (l *dnsLoad) close() {
	for _, c := range l.conns {
		c.Close()
	}
}

// run sends queries for the window's length.
func (l *dnsLoad) run(ctx context.Context) (dnsCounts, error) {
	wire, err := new(dns.Msg).SetQuestion(dns.Fqdn(l.question.name), l.question.qtype).Pack()
	if err != nil {
		return dnsCounts{}, err
	}
	if l.rate > 0 {
		return l.steady(ctx, wire)
	}
	return l.waiting(ctx, wire)
}

// check validates an answer and returns its ID.
func (q dnsQuestion) check(packet []byte) (id uint16, err error) {
	if len(packet) < 12 || packet[2]&0x80 == 0 || packet[3]&0xf != dns.RcodeSuccess {
		return 0, fmt.Errorf("invalid answer: %x", packet)
	}
	if n := int(binary.BigEndian.Uint16(packet[6:])); n != q.answers {
		return 0, fmt.Errorf("the answer has %d records, want %d", n, q.answers)
	}
	return binary.BigEndian.Uint16(packet), nil
}

// inFlight holds the queries that one socket has sent: the time of each, by ID, in
// nanoseconds since the start. An ID is reused after 65,536 queries, which take
// longer than the timeout.
type inFlight struct {
	conn *net.UDPConn
	at   [1 << 16]atomic.Int64
	rtts []time.Duration

	answered atomic.Int64
}

// steady sends at the fixed rate, from all sockets in turn.
func (l *dnsLoad) steady(ctx context.Context, wire []byte) (counts dnsCounts, err error) {
	start := time.Now()
	sockets := make([]*inFlight, len(l.conns))
	g, gctx := errgroup.WithContext(ctx)
	for i, conn := range l.conns {
		sockets[i] = &inFlight{conn: conn}
		g.Go(func() error { return sockets[i].collect(l.question, start) })
	}
	counts.sent, err = l.pace(gctx, sockets, wire, start)
	counts.took = time.Since(start)
	awaitAnswers(gctx, sockets, counts.sent)
	err = errors.Join(err, g.Wait())
	for _, f := range sockets {
		counts.rtts = append(counts.rtts, f.rtts...)
	}
	return counts, err
}

// awaitAnswers waits until all queries are answered or have timed out, and then
// stops the readers.
func awaitAnswers(ctx context.Context, sockets []*inFlight, sent int) {
	for end := time.Now().Add(dnsTimeout); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		answered := 0
		for _, f := range sockets {
			answered += int(f.answered.Load())
		}
		if answered == sent {
			break
		}
	}
	for _, f := range sockets {
		_ = f.conn.SetReadDeadline(time.Unix(1, 0)) // fails only if the socket is closed
	}
}

// pace sends the queries that are due until the window is over. A late sender still sends all of them.
func (l *dnsLoad) pace(ctx context.Context, sockets []*inFlight, wire []byte, start time.Time) (sent int, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	gap := unix.NsecToTimespec(dnsPacing.Nanoseconds())
	for ctx.Err() == nil {
		now := min(time.Since(start), l.window)
		for due := int(now.Seconds() * float64(l.rate)); sent < due; sent++ {
			f := sockets[sent%len(sockets)]
			id := uint16(sent / len(sockets))
			binary.BigEndian.PutUint16(wire, id)
			// The time when the query was due, not when it is sent: a sender that
			// is late must not hide a slow server.
			f.at[id].Store(int64(sent) * int64(time.Second) / int64(l.rate))
			if _, err := f.conn.Write(wire); err != nil {
				return sent, err
			}
		}
		if now == l.window {
			return sent, nil
		}
		_ = unix.Nanosleep(&gap, nil) // may return early after a signal: the loop checks the time
	}
	return sent, ctx.Err()
}

// collect reads answers until the read deadline.
func (f *inFlight) collect(q dnsQuestion, start time.Time) error {
	buf := make([]byte, dns.MaxMsgSize)
	for {
		n, err := f.conn.Read(buf)
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			return nil
		}
		if err != nil {
			return err
		}
		id, err := q.check(buf[:n])
		if err != nil {
			return err
		}
		f.rtts = append(f.rtts, time.Since(start)-time.Duration(f.at[id].Load()))
		f.answered.Add(1)
	}
}

// waiting lets each client send its next query when the previous one is answered.
func (l *dnsLoad) waiting(ctx context.Context, wire []byte) (counts dnsCounts, err error) {
	var mu sync.Mutex
	start := time.Now()
	g, gctx := errgroup.WithContext(ctx)
	for _, conn := range l.conns {
		own := slices.Clone(wire)
		g.Go(func() error {
			sent, rtts, err := l.askInTurn(gctx, conn, own, start)
			mu.Lock()
			defer mu.Unlock()
			counts.sent += sent
			counts.rtts = append(counts.rtts, rtts...)
			return err
		})
	}
	err = g.Wait()
	counts.took = time.Since(start)
	return counts, err
}

func (l *dnsLoad) askInTurn(ctx context.Context, conn *net.UDPConn, wire []byte, start time.Time) (sent int, rtts []time.Duration, err error) {
	buf := make([]byte, dns.MaxMsgSize)
	for ctx.Err() == nil && (sent == 0 || time.Since(start) < l.window) {
		at := time.Now()
		binary.BigEndian.PutUint16(wire, uint16(sent))
		if _, err := conn.Write(wire); err != nil {
			return sent, rtts, err
		}
		sent++
		if err := conn.SetReadDeadline(at.Add(dnsTimeout)); err != nil {
			return sent, rtts, err
		}
		n, err := conn.Read(buf)
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			continue // lost
		}
		if err != nil {
			return sent, rtts, err
		}
		id, err := l.question.check(buf[:n])
		if err != nil {
			return sent, rtts, err
		}
		if id == uint16(sent-1) {
			rtts = append(rtts, time.Since(at))
		}
	}
	return sent, rtts, ctx.Err()
}
