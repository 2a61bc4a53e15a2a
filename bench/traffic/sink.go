package traffic

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
)

const (
	// bulkBuffer is the size in bytes of TCP reads and writes, the same as in
	// iperf3.
	bulkBuffer = 128 << 10
	// sinkBuffer is the size in bytes of the UDP receive buffer. It is large
	// because the sink shares its cores with the system under test: packets should
	// be lost there, not here.
	sinkBuffer = 4 << 20
	// udpBatch is the number of datagrams received or sent with one system call.
	udpBatch = 64
	// maxDatagram is the largest UDP payload in bytes that the sink counts in full.
	maxDatagram = 9216
)

// A SinkSpec configures a sink.
type SinkSpec struct {
	Listen netip.AddrPort `json:"listen"`
	Verify bool           `json:"verify,omitempty"` // compare every byte; the sources must have Verify too
	// OnlyFrom, if valid, is the only address that the sink serves.
	OnlyFrom netip.Addr `json:"only_from,omitzero"`
	// Congestion is the TCP congestion control of downloads; "": the system's default.
	Congestion string `json:"congestion,omitempty"`
}

// A Sink accepts TCP connections and UDP datagrams at one address and discards the
// data. At the next port it greets connections and returns datagrams (see
// [GreetAddr]). At the third it answers one request on each connection, at the
// fourth it serves transfers (see [Transfer]), and at the fifth requests on open connections.
// At a multicast address it joins the group, and only discards datagrams.
type Sink struct {
	verify             bool
	only               client
	tcp, greet, answer *net.TCPListener
	transfers, rr      *net.TCPListener
	udp, echo          *net.UDPConn

	bytes, packets, disordered, corrupt atomic.Uint64
	returned                            atomic.Uint64 // bytes of requests on open connections
}

// NewSink opens the TCP and UDP sockets in the calling thread's network namespace.
func NewSink(spec SinkSpec) (_ *Sink, err error) {
	addr := spec.Listen
	s := &Sink{verify: spec.Verify, only: client(spec.OnlyFrom)}
	if s.verify {
		PreparePattern()
	}
	defer func() {
		if err != nil {
			s.close()
			err = fmt.Errorf("traffic sink: %w", err)
		}
	}()
	if addr.Addr().IsMulticast() {
		s.udp, err = net.ListenMulticastUDP("udp", nil, net.UDPAddrFromAddrPort(addr))
	} else {
		err = s.listen(addr, spec.Congestion)
	}
	if err != nil {
		return nil, err
	}
	_ = s.udp.SetReadBuffer(sinkBuffer) // limited by net.core.rmem_max
	return s, nil
}

// listen opens all sockets at a unicast address.
func (s *Sink) listen(addr netip.AddrPort, congestion string) (err error) {
	for l, at := range map[**net.TCPListener]netip.AddrPort{
		&s.tcp: addr, &s.greet: GreetAddr(addr), &s.answer: requestAddr(addr), &s.transfers: TransferAddr(addr), &s.rr: rrAddr(addr),
	} {
		if *l, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at)); err != nil {
			return err
		}
	}
	if s.echo, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(GreetAddr(addr))); err != nil {
		return err
	}
	if s.udp, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr)); err != nil {
		return err
	}
	raw, _ := s.transfers.SyscallConn() // it is open
	return errors.Join(setCongestion(raw, congestion), s.only.filter(s.echo), s.only.filter(s.udp))
}

// close closes all open sockets.
func (s *Sink) close() {
	for _, l := range []*net.TCPListener{s.tcp, s.greet, s.answer, s.transfers, s.rr} {
		if l != nil {
			l.Close()
		}
	}
	for _, c := range []*net.UDPConn{s.udp, s.echo} {
		if c != nil {
			c.Close()
		}
	}
}

// Counters returns the totals of all flows.
func (s *Sink) Counters() Counters {
	return Counters{
		Bytes: s.bytes.Load(), Packets: s.packets.Load() + s.returned.Load()/rrSize,
		Disordered: s.disordered.Load(), Corrupt: s.corrupt.Load(),
	}
}

// Run receives until ctx ends, and then returns nil.
func (s *Sink) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		<-ctx.Done()
		s.close()
		return nil
	})
	g.Go(func() error { return stopped(ctx, s.receive()) })
	if s.tcp == nil { // a member of a group
		return g.Wait()
	}
	g.Go(func() error {
		for {
			conn, err := s.only.accept(s.tcp)
			if err != nil {
				return stopped(ctx, err)
			}
			g.Go(func() error { return s.drain(ctx, conn) })
		}
	})
	g.Go(func() error { return s.greeter(ctx, s.greet, false) })
	g.Go(func() error { return s.greeter(ctx, s.answer, true) })
	transfers := transferServer{verify: s.verify, only: s.only, uploads: make(chan upload, 1)}
	g.Go(func() error { return transfers.serve(ctx, s.transfers) })
	g.Go(func() error { return stopped(ctx, s.serveRR(ctx, s.rr)) })
	g.Go(func() error { return stopped(ctx, s.reflect()) })
	return g.Wait()
}

// stopped returns nil if ctx has ended, because err is then a consequence of that.
func stopped(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// drain reads one TCP flow until it ends.
func (s *Sink) drain(ctx context.Context, conn *net.TCPConn) error {
	file, err := blocking(conn)
	if err != nil {
		return fmt.Errorf("traffic sink: %w", err)
	}
	defer file.Close()
	defer onEnd(ctx, func() { _ = unix.Shutdown(int(file.Fd()), unix.SHUT_RDWR) })()

	defer sched.Reserve(1)()
	var scheduler sched.Pace
	fd, buf := int(file.Fd()), make([]byte, bulkBuffer)
	var check checker
	for {
		scheduler.Pass()
		n, err := unix.Read(fd, buf)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || n == 0 {
			return nil // a source that is stopped may reset its flows
		}
		if s.verify {
			s.corrupt.Add(check.check(buf[:n]))
		}
		s.bytes.Add(uint64(n))
	}
}

// receive reads and counts datagrams until the socket is closed.
func (s *Sink) receive() error {
	raw, err := s.udp.SyscallConn()
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	batch := newBatch(udpBatch, maxDatagram)
	var flows tracker
	for {
		var n int
		var rerr error
		err := raw.Read(func(fd uintptr) bool {
			n, rerr = batch.receive(int(fd))
			return !errors.Is(rerr, unix.EAGAIN)
		})
		if err = errors.Join(err, rerr); err != nil {
			return err
		}
		var bytes uint64
		for i, m := range batch.msgs[:n] {
			bytes += uint64(m.length)
			s.datagram(&flows, batch.bufs[i][:m.length])
		}
		s.bytes.Add(bytes)
		s.packets.Add(uint64(n))
	}
}

// datagram counts and checks one datagram.
func (s *Sink) datagram(flows *tracker, b []byte) {
	if len(b) < datagramHeaderLen {
		return
	}
	if flows.see(b) {
		s.disordered.Add(1)
	}
	if s.verify {
		offset := datagramOffset(binary.BigEndian.Uint32(b[4:]), binary.BigEndian.Uint64(b[8:]))
		s.corrupt.Add(mismatch(b[datagramHeaderLen:], offset))
	}
}

// reflect returns datagrams to their senders until the socket is closed.
func (s *Sink) reflect() error {
	buf := make([]byte, maxDatagram)
	for {
		n, from, err := s.echo.ReadFromUDPAddrPort(buf)
		if err != nil {
			return err
		}
		_, _ = s.echo.WriteToUDPAddrPort(buf[:n], from) // a refused datagram counts as lost
	}
}

// blocking removes the connection's descriptor from the runtime's poller and closes
// conn: a thread that blocks in the kernel wakes up sooner than a goroutine.
//
// It does not use conn's method File, which returns a file that the poller watches:
// each packet would wake two threads, the reading and the polling one.
func blocking(conn syscallConn) (*os.File, error) {
	defer conn.Close() //nolint:errcheck // the returned file is a duplicate
	fd, err := sched.Dup(conn)
	if err != nil {
		return nil, err
	}
	// Before NewFile, which adds non-blocking descriptors to the poller.
	if err := unix.SetNonblock(fd, false); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), ""), nil
}

// A syscallConn is a connection of package net with access to its descriptor.
type syscallConn interface {
	syscall.Conn
	Close() error
}

// onEnd calls fn when ctx ends, unless the returned function is called first.
func onEnd(ctx context.Context, fn func()) (cancel func()) {
	stop := context.AfterFunc(ctx, fn)
	return func() { stop() }
}
