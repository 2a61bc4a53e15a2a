package datagram

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/udp/gso"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// readMessages is the number of runs that one system call receives.
const readMessages = 32

// A Socket is a UDP or ping socket of the kernel. Its methods are safe for concurrent use.
type Socket struct {
	file     io.Closer
	raw      syscall.RawConn
	segments bool                         // it can send a run in one piece
	queue    atomic.Pointer[sendq.Socket] // nil until its line is full

	// Both are set before the first read.
	handle   func(out *Batch, from Route, r Run)
	listener Listener // gets errors; may be nil

	mu     sync.RWMutex // held for reading during a system call, so that the port is free when Close returns
	closed bool
	paused bool
	watch  watch
}

type file interface {
	syscall.Conn
	io.Closer
}

func newSocket(f file, is6, isUDP bool) *Socket {
	raw, _ := f.SyscallConn() // it fails only for nil
	s := &Socket{file: f, raw: raw}
	s.Control(func(fd int) { // without any of these options the socket still works
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTOS, 1)
		if is6 {
			_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVTCLASS, 1)
		}
		if isUDP {
			// Linux's default holds three of the largest datagrams, or about a hundred of Ethernet's size.
			_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, drops.ReceiveBuffer)
			s.segments = gso.CanSegment(fd)
			// UDP_GRO stays off, because the kernel would count a dropped run as one datagram.
		}
	})
	return s
}

// fileOf returns a file that owns a blocking socket. Go's poller leaves such a file alone, so a datagram wakes only
// the poller of this package. All calls here have MSG_DONTWAIT.
func fileOf(fd int) *os.File { return os.NewFile(uintptr(fd), "socket") }

// Listen opens a socket for many peers. With dualStack a socket of IPv6 receives IPv4 too.
func Listen(at netip.AddrPort, dualStack bool) (*Socket, error) {
	family, addr := Sockaddr(at)
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	if family == unix.AF_INET6 {
		only := 1
		if dualStack {
			only = 0
		}
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, only) // IsDualStack tells the result
	}
	s := newServer(fileOf(fd), family == unix.AF_INET6)
	if err := unix.Bind(fd, addr); err != nil {
		_ = s.Close()
		return nil, &net.OpError{Op: "listen", Net: "udp", Addr: net.UDPAddrFromAddrPort(at), Err: os.NewSyscallError("bind", err)}
	}
	return s, nil
}

// Inherit returns a copy of a socket that another process has opened for many peers.
func Inherit(fd int, is6 bool) (*Socket, error) {
	fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("fcntl", err)
	}
	_ = unix.SetNonblock(fd, false) // it fails only for a closed descriptor
	return newServer(fileOf(fd), is6), nil
}

// Adopt returns the Socket of c, which serves many peers.
func Adopt(c *net.UDPConn) *Socket {
	return newServer(c, c.LocalAddr().(*net.UDPAddr).IP.To4() == nil)
}

func newServer(f file, is6 bool) *Socket {
	s := newSocket(f, is6, true)
	s.Control(func(fd int) { // these fail only for a closed socket
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
		if is6 {
			_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
		}
	})
	s.SetDF(false)
	return s
}

// Sockaddr returns the family and the form of an address for system calls.
func Sockaddr(a netip.AddrPort) (family int, addr unix.Sockaddr) {
	if ip := a.Addr().Unmap(); ip.Is4() {
		return unix.AF_INET, &unix.SockaddrInet4{Port: int(a.Port()), Addr: ip.As4()}
	}
	addr6 := &unix.SockaddrInet6{Port: int(a.Port()), Addr: a.Addr().As16()}
	if zone := a.Addr().Zone(); zone != "" {
		if in, err := net.InterfaceByName(zone); err == nil { // else the system call fails
			addr6.ZoneId = uint32(in.Index)
		}
	}
	return unix.AF_INET6, addr6
}

// Control calls f with the descriptor. It returns false if the socket is closed.
func (s *Socket) Control(f func(fd int)) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.raw.Control(func(fd uintptr) { f(int(fd)) }) == nil
}

// SyscallConn implements [syscall.Conn].
func (s *Socket) SyscallConn() (syscall.RawConn, error) { return s.raw, nil }

// LocalAddr returns the socket's address, or the zero value if it is closed.
func (s *Socket) LocalAddr() (at netip.AddrPort) {
	s.Control(func(fd int) {
		switch name, _ := unix.Getsockname(fd); name := name.(type) {
		case *unix.SockaddrInet4:
			at = netip.AddrPortFrom(netip.AddrFrom4(name.Addr), uint16(name.Port))
		case *unix.SockaddrInet6:
			at = netip.AddrPortFrom(netip.AddrFrom16(name.Addr), uint16(name.Port))
		}
	})
	return at
}

// IsDualStack reports whether a socket at [::] receives IPv4 too.
func (s *Socket) IsDualStack() (dual bool) {
	s.Control(func(fd int) {
		only, err := unix.GetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY)
		dual = err == nil && only == 0
	})
	return dual
}

// SetDF chooses whether the socket sends IPv4 with DF. With Linux's default, a socket loses the first
// datagram that is too big for a router, and fragments the later ones.
func (s *Socket) SetDF(df bool) {
	mode := unix.IP_PMTUDISC_DONT
	if df {
		mode = unix.IP_PMTUDISC_DO
	}
	s.Control(func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, mode) }) // fails for some of IPv6
}

// Poll makes the process's pollers pass the socket's datagrams to handle, which must not block. Call it once.
func (s *Socket) Poll(handle func(out *Batch, from Route, r Run)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handle = handle
	return s.rewatchLocked()
}

// SetDeadline stops the reads of Poll at once, or resumes them for the zero time. It is for package handover.
func (s *Socket) SetDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paused = !t.IsZero()
	return s.rewatchLocked()
}

// Serve is Poll in the caller's goroutine, for the socket of [Adopt]. It returns when the socket is closed.
func (s *Socket) Serve(handle func(out *Batch, from Route, r Run)) error {
	s.handle = handle
	var out Batch
	return s.raw.Read(func(uintptr) (done bool) {
		in := readers.Get().(*gso.Reader)
		defer readers.Put(in)
		for s.read(in, &out) {
		}
		out.Flush()
		return false
	})
}

var readers = sync.Pool{New: func() any {
	r := gso.NewReader(-1, readMessages)
	r.Raw = true
	return r
}}

// read handles the datagrams of one system call, and reports whether more may wait.
func (s *Socket) read(in *gso.Reader, out *Batch) (more bool) {
	var n int
	var err error
	s.Control(func(fd int) {
		in.SetFD(fd)
		n, err = in.Read(readMessages)
	})
	// The kernel reports an ICMP error before the datagrams that wait, so the caller has to read again.
	if err != nil && !errors.Is(err, unix.EAGAIN) {
		if s.listener != nil {
			s.listener.Fail(err)
		}
		return true
	}
	for i := range n {
		m := in.Message(i)
		s.handle(out, Route{netip.AddrPortFrom(m.From, m.Port), m.To}, Run{m.Data, m.SegSize, m.TOS})
	}
	return n == readMessages
}

// Close closes the socket. Further calls do nothing.
func (s *Socket) Close() error {
	s.mu.Lock()
	closed := s.closed
	s.closed = true
	_ = s.rewatchLocked() // only adding fails
	s.mu.Unlock()
	if queue := s.queue.Load(); queue != nil {
		queue.Close() // without the lock, which the callback for dropped datagrams may need
	}
	if closed {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.file.Close()
}
