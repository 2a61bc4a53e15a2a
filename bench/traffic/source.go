package traffic

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/sched"
)

// A Spec configures a source. Exactly one of TCPFlows, Connect, RR, UDPRate and
// EchoInterval is set.
type Spec struct {
	To     netip.AddrPort `json:"to"`               // the sink; ICMP ignores the port
	Verify bool           `json:"verify,omitempty"` // send data for a sink with Verify

	TCPFlows   int     `json:"tcp_flows,omitempty"`
	TCPRate    float64 `json:"tcp_rate,omitempty"`   // payload bits per second, of all flows together; 0: as fast as possible
	Congestion string  `json:"congestion,omitempty"` // TCP congestion control; "": the system's default
	Reverse    bool    `json:"reverse,omitempty"`    // the sink sends on the flows, as fast as possible, and the source counts

	Connect int  `json:"connect,omitempty"` // TCP connections at a time; each is replaced when it ends
	Request bool `json:"request,omitempty"` // with Connect: the source sends first

	RR         int           `json:"rr,omitempty"`             // open TCP connections, each with one request at a time
	RRInterval time.Duration `json:"rr_interval_ns,omitempty"` // time between requests; 0: none

	UDPRate  float64 `json:"udp_rate,omitempty"`  // datagrams per second, of all flows together
	UDPSize  int     `json:"udp_size,omitempty"`  // UDP payload in bytes, at least MinDatagram
	UDPMix   *Mix    `json:"udp_mix,omitempty"`   // nil: all payloads have UDPSize
	UDPFlows int     `json:"udp_flows,omitempty"` // 0: one

	EchoInterval time.Duration `json:"echo_interval_ns,omitempty"` // time between echo requests
	EchoUDP      bool          `json:"echo_udp,omitempty"`         // use UDP to the sink's echo port instead of ICMP

	// SOCKS, if valid, is the address of a proxy for TCP. The proxy connects to
	// SOCKSTo at the port of To.
	SOCKS   netip.AddrPort `json:"socks,omitzero"`
	SOCKSTo netip.Addr     `json:"socks_to,omitzero"`
}

// A Mix has the sizes of UDP payloads that a source sends in turn. Each is MinDatagram to [Spec.UDPSize].
type Mix []int

// A Source sends the traffic that its Spec describes.
type Source struct {
	spec Spec

	bytes, packets, corrupt atomic.Uint64
	echo                    *echoLog // nil unless it measures round trips
}

// NewSource returns a source. Run starts it.
func NewSource(spec Spec) *Source {
	s := &Source{spec: spec}
	if spec.Verify {
		PreparePattern()
	}
	if spec.EchoInterval > 0 || spec.RR > 0 {
		s.echo = newEchoLog()
	}
	return s
}

// Counters returns the totals of all flows, and for echo requests the answers.
func (s *Source) Counters() Counters {
	c := Counters{Bytes: s.bytes.Load(), Packets: s.packets.Load(), Corrupt: s.corrupt.Load()}
	if s.echo != nil {
		c.Answered, c.RTT = s.echo.export()
	}
	return c
}

// Run sends until ctx ends, and then returns nil. It opens its sockets in the
// calling thread's network namespace.
func (s *Source) Run(ctx context.Context) error {
	var err error
	switch {
	case s.spec.TCPFlows > 0 && s.spec.Reverse:
		err = s.runReverse(ctx)
	case s.spec.TCPFlows > 0:
		err = s.runTCP(ctx)
	case s.spec.Connect > 0:
		err = s.runConnect(ctx)
	case s.spec.RR > 0:
		err = s.runRR(ctx)
	case s.spec.UDPRate > 0:
		err = s.runUDP(ctx)
	case s.spec.EchoInterval > 0:
		err = s.runEcho(ctx)
	default:
		return errors.New("none of TCPFlows, Connect, RR, UDPRate and EchoInterval is set")
	}
	return stopped(ctx, err)
}

// dialer returns a dialer for connections with the congestion control of s.
func (s *Spec) dialer() *net.Dialer {
	return &net.Dialer{ControlContext: func(_ context.Context, _, _ string, c syscall.RawConn) error {
		return setCongestion(c, s.Congestion)
	}}
}

func (s *Source) runTCP(ctx context.Context) error {
	files := make([]*os.File, 0, s.spec.TCPFlows)
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	for range s.spec.TCPFlows {
		conn, err := s.spec.dialTCP(ctx, s.spec.dialer(), s.spec.To)
		if err != nil {
			return err
		}
		file, err := blocking(conn)
		if err != nil {
			return err
		}
		files = append(files, file)
	}
	g, ctx := errgroup.WithContext(ctx)
	for i, file := range files {
		g.Go(func() error { return s.pourSocket(ctx, i, int(file.Fd())) })
	}
	return g.Wait()
}

// runReverse receives flows from the sink. The source opens them, so that they pass NAT on its side.
func (s *Source) runReverse(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for range s.spec.TCPFlows {
		conn, err := s.spec.dialTCP(ctx, s.spec.dialer(), TransferAddr(s.spec.To))
		g.Go(func() error {
			if err != nil {
				return err // it ends the other flows
			}
			return s.download(ctx, conn)
		})
	}
	return g.Wait()
}

func (s *Source) download(ctx context.Context, conn net.Conn) error {
	defer reset(conn)
	defer onEnd(ctx, func() { reset(conn) })()
	err := command{Kind: commandDownload, Verify: s.spec.Verify}.write(conn)
	buf := make([]byte, bulkBuffer)
	for n, offset := 0, uint64(0); err == nil; offset += uint64(n) {
		if n, err = conn.Read(buf); s.spec.Verify {
			s.corrupt.Add(mismatch(buf[:n], offset))
		}
		s.bytes.Add(uint64(n))
	}
	return err
}

// pourSocket writes to a connected TCP socket until ctx ends.
func (s *Source) pourSocket(ctx context.Context, flow, fd int) error {
	// If this process is killed, the kernel resets the flow and discards its unsent data.
	_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // every socket has the option
	defer func() { _ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{}) }()
	defer onEnd(ctx, func() { _ = unix.Shutdown(fd, unix.SHUT_RDWR) })()
	defer sched.Reserve(1)()
	var scheduler sched.Pace
	return s.pour(ctx, flow, func(b []byte) (int, error) {
		scheduler.Pass()
		n, err := unix.Write(fd, b)
		if errors.Is(err, unix.EINTR) {
			err = nil
		}
		return max(n, 0), err
	})
}

// pour sends the bytes of one flow until ctx ends. send may take only a part.
func (s *Source) pour(ctx context.Context, flow int, send func([]byte) (int, error)) error {
	buf := make([]byte, bulkBuffer)
	var offset uint64
	write := func(b []byte) error {
		n, err := send(b)
		s.bytes.Add(uint64(n))
		offset += uint64(n)
		return err
	}
	if s.spec.Verify {
		first := uint64(os.Getpid())*7919 + uint64(flow)*104_729
		// The send buffer is empty, so it accepts all eight bytes.
		if err := write(binary.BigEndian.AppendUint64(nil, first)); err != nil {
			return stopped(ctx, err)
		}
		offset = first
	}
	pace := tcpPace{rate: s.spec.TCPRate / 8 / float64(s.spec.TCPFlows)}
	for {
		n := pace.wait(ctx)
		if ctx.Err() != nil {
			return nil
		}
		chunk := buf[:n]
		if s.spec.Verify {
			chunk = Pattern(offset, n)
		}
		if err := write(chunk); err != nil {
			return stopped(ctx, err)
		}
	}
}

// A tcpPace limits the rate of a flow: every pacing interval it writes the bytes
// that are due.
type tcpPace struct {
	rate  float64 // bytes per second; 0: no limit
	since time.Time
	sent  float64
}

// wait waits until bytes are due and returns their number.
func (p *tcpPace) wait(ctx context.Context) int {
	if p.rate == 0 {
		return bulkBuffer
	}
	if p.since.IsZero() {
		p.since = time.Now()
	}
	const (
		least   = 4 << 10 // smaller writes would make segments that no bulk flow sends
		tooLate = 50 * time.Millisecond
	)
	gap := unix.NsecToTimespec(pacing.Nanoseconds())
	for ctx.Err() == nil {
		due := time.Since(p.since).Seconds()*p.rate - p.sent
		if due > max(p.rate*tooLate.Seconds(), 2*least) {
			// The path is too slow for the rate. The delay is not made up for.
			p.sent += due - least
			due = least
		}
		if due >= least {
			n := min(int(due), bulkBuffer)
			p.sent += float64(n)
			return n
		}
		_ = unix.Nanosleep(&gap, nil) // may return early after a signal: the loop checks the time
	}
	return 0
}

func setCongestion(c syscall.RawConn, name string) error {
	if name == "" {
		return nil
	}
	var err error
	cerr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, name)
	})
	if err = errors.Join(cerr, err); err != nil {
		return fmt.Errorf("congestion control %q (see sysctl net.ipv4.tcp_available_congestion_control): %w", name, err)
	}
	return nil
}
