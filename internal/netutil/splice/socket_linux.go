package splice

import (
	"net"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/netutil/lazyread"
	"github.com/ovnd/ovnd/internal/util/budget"
)

const (
	// smallMSS is the segment size of [LimitSegments], in bytes. Four such segments fill a super-packet.
	smallMSS = 16000
	// The least sizes of a socket's buffers, in bytes.
	leastReceive = 64 << 10
	leastSend    = 32 << 10
)

// LimitSegments keeps the segments of a TCP socket on loopback small, so that its receive buffer can be small too.
// Call it before the socket connects or listens. Offloads still move 64 KiB at once.
func LimitSegments(network string, raw syscall.RawConn) {
	if strings.HasPrefix(network, "tcp") {
		setOption(raw, unix.IPPROTO_TCP, unix.TCP_MAXSEG, smallMSS)
	}
}

// setOption ignores errors: the socket may be closed, or the kernel too old, and then its buffer stays as it is.
func setOption(raw syscall.RawConn, level, option, value int) {
	_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), level, option, value) })
}

// query returns 0 if the socket is closed or get fails.
func query(raw syscall.RawConn, get func(fd int) (int, error)) (value int) {
	_ = raw.Control(func(fd uintptr) {
		if v, err := get(int(fd)); err == nil {
			value = v
		}
	})
	return value
}

// socketBuffers returns the kernel's buffers on the way from src to dst.
func socketBuffers(dst, src net.Conn) (list []*budget.Buffer) {
	if socket, ok := src.(lazyread.TCPSocket); ok {
		raw, _ := socket.SyscallConn() // fails only for a nil connection
		b := new(ReceiveBuffer)
		b.Init(raw)
		list = append(list, &b.Buffer)
	}
	if socket, ok := dst.(lazyread.TCPSocket); ok {
		raw, _ := socket.SyscallConn()
		b := new(SendBuffer)
		b.Init(raw)
		list = append(list, &b.Buffer)
	}
	return list
}

// A ReceiveBuffer budgets the receive buffer of a TCP socket. The kernel tunes it as long as the budget allows that.
type ReceiveBuffer struct {
	budget.Buffer
	raw    syscall.RawConn
	least  int
	locked int // the size that SO_RCVBUF has fixed; 0: none
}

// Init prepares b for a socket.
func (b *ReceiveBuffer) Init(raw syscall.RawConn) {
	b.raw = raw
	b.Buffer.Init(b, true)
}

// Sizes implements [budget.Queue].
func (b *ReceiveBuffer) Sizes() (least, wanted int) {
	if b.least == 0 {
		b.least = leastReceive
		if query(b.raw, advertisedMSS) > smallMSS {
			b.least *= 2 // a sender waits for a timer if the window is smaller than a segment
		}
	}
	if b.locked > 0 {
		return b.least, 2 * b.locked
	}
	return b.least, query(b.raw, func(fd int) (int, error) { return unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF) })
}

func advertisedMSS(fd int) (int, error) {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0, err
	}
	return int(info.Advmss), nil
}

// Limit implements [budget.Queue]. Before Linux 5.14 a buffer that was limited once is not tuned again, and
// grows only up to net.core.rmem_max.
func (b *ReceiveBuffer) Limit(size int, full bool) {
	tuned := full && b.locked == 0
	if tuned || size == b.locked {
		return
	}
	b.locked = size
	setOption(b.raw, unix.SOL_SOCKET, unix.SO_RCVBUF, size/2) // the kernel doubles it
	if full {
		_ = b.raw.Control(func(fd uintptr) { // a closed socket needs no tuning
			if unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_BUF_LOCK, 0) == nil {
				b.locked = 0
			}
		})
	}
}

// Queued implements [budget.Queue]. The first value of SO_MEMINFO is the memory of received packets.
func (b *ReceiveBuffer) Queued() int {
	return query(b.raw, func(fd int) (int, error) {
		if n, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MEMINFO); err == nil {
			return n, nil
		}
		return unix.IoctlGetInt(fd, unix.SIOCINQ)
	})
}

// A SendBuffer budgets the send buffer of a TCP socket. It limits only unsent data, which is all that a stalled
// connection has, so the kernel goes on tuning the buffer for the data in flight.
type SendBuffer struct {
	budget.Buffer
	raw    syscall.RawConn
	unsent int // TCP_NOTSENT_LOWAT; 0: the system's default
}

// Init prepares b for a socket.
func (b *SendBuffer) Init(raw syscall.RawConn) {
	b.raw = raw
	b.Buffer.Init(b, true)
}

// Sizes implements [budget.Queue].
func (b *SendBuffer) Sizes() (least, wanted int) {
	return leastSend, query(b.raw, func(fd int) (int, error) { return unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF) })
}

// Limit implements [budget.Queue].
func (b *SendBuffer) Limit(size int, full bool) {
	unsent := size / 2 // the kernel fills its last packet beyond that
	if full {
		unsent = 0
	}
	if unsent != b.unsent {
		b.unsent = unsent
		setOption(b.raw, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, unsent)
	}
}

// Queued implements [budget.Queue].
func (b *SendBuffer) Queued() int {
	return query(b.raw, func(fd int) (int, error) { return unix.IoctlGetInt(fd, unix.SIOCOUTQ) })
}
