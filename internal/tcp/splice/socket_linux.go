package splice

import (
	"net"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

const (
	// SmallMSS is the segment size of [LimitSegments], in bytes. Four such segments fill a super-packet.
	SmallMSS = 16000
	// The least sizes of a socket's buffers, in bytes.
	leastReceive = 64 << 10
	leastSend    = 32 << 10
	// nearReceive is the receive buffer that is enough for a round trip below nearPeer. Any user may set this size.
	nearReceive = 2 * 208 << 10
	nearPeer    = 200 * time.Microsecond
)

// LimitSegments keeps the segments of a TCP socket on loopback small, so that its receive buffer can be small too.
// Call it before the socket connects or listens. Offloads still move 64 KiB at once.
func LimitSegments(network string, raw syscall.RawConn) {
	if strings.HasPrefix(network, "tcp") {
		setOption(raw, unix.IPPROTO_TCP, unix.TCP_MAXSEG, SmallMSS)
	}
}

// setOption reports success. It fails if the socket is closed or the kernel is too old, and then the buffer stays as it is.
func setOption(raw syscall.RawConn, level, option, value int) (ok bool) {
	_ = raw.Control(func(fd uintptr) { ok = unix.SetsockoptInt(int(fd), level, option, value) == nil })
	return ok
}

// tcpInfo returns zeros if the socket is closed.
func tcpInfo(raw syscall.RawConn) (info unix.TCPInfo) {
	_ = raw.Control(func(fd uintptr) {
		if got, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			info = *got
		}
	})
	return info
}

func roundTrip(raw syscall.RawConn) time.Duration {
	return time.Duration(tcpInfo(raw).Min_rtt) * time.Microsecond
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
func (p *Pair) socketBuffers(dst, src net.Conn) (list []*budget.Buffer) {
	if socket, ok := src.(budget.LazyTCPSocket); ok {
		b := new(ReceiveBuffer)
		b.Init(rawConn(socket))
		list = append(list, &b.Buffer)
	}
	if socket, ok := dst.(budget.LazyTCPSocket); ok {
		b := new(SendBuffer)
		b.Init(rawConn(socket), p)
		list = append(list, &b.Buffer)
	}
	return list
}

// A ReceiveBuffer budgets the receive buffer of a TCP socket. The kernel tunes it as long as the budget allows that.
type ReceiveBuffer struct {
	budget.Buffer
	raw    syscall.RawConn
	least  int
	locked int // the size that Limit has fixed; 0: none
	tuned  int // the size to which a locked buffer can return
	// fixed keeps the kernel from autotuning the buffer. For a near peer the kernel grows the buffer to megabytes between two updates of
	// the budget, and advertises that window. If a small budget then shrinks the buffer, the kernel drops data within the advertised
	// window, and the sender backs off for seconds. With 1 GiB of memory or less, a few such buffers would have to shrink.
	fixed bool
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
		info := tcpInfo(b.raw)
		b.fixed = budget.Available() <= 1<<30 && time.Duration(info.Min_rtt)*time.Microsecond < nearPeer
		if info.Advmss > SmallMSS {
			b.least *= 2 // a sender waits for a timer if the window is smaller than a segment
		}
	}
	if b.fixed {
		return b.least, nearReceive
	}
	if b.locked > 0 {
		return b.least, max(b.tuned, 2*b.size())
	}
	return b.least, b.size()
}

func (b *ReceiveBuffer) size() int {
	return query(b.raw, func(fd int) (int, error) { return unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF) })
}

// RoundTrip implements [budget.Queue].
func (b *ReceiveBuffer) RoundTrip() time.Duration { return roundTrip(b.raw) }

// Limit implements [budget.Queue].
//
// Only SO_RCVBUF shrinks a buffer. The kernel cuts its value to net.core.rmem_max, which is often 208 KiB, and
// locks the buffer against tuning. So Limit unlocks the buffer, and enlarges it by the part that was cut.
// Linux before 5.14 cannot unlock: there a buffer that was limited once stays within net.core.rmem_max.
//
// The buffer never shrinks below its least size, or the kernel would drop data within the advertised window, and the
// sender would back off.
func (b *ReceiveBuffer) Limit(size int, full bool) {
	size, full = max(size, b.least), full && !b.fixed
	if full && b.locked == 0 || !full && size == b.locked {
		return
	}
	now := b.size()
	if b.locked == 0 {
		b.tuned = now
	}
	b.locked = size
	if size < now || b.fixed || !b.setLocks(0) {
		setOption(b.raw, unix.SOL_SOCKET, unix.SO_RCVBUF, size/2) // the kernel doubles it
	}
	if b.fixed || !b.setLocks(0) {
		b.tuned = 0
		return
	}
	b.enlarge(size)
	if full {
		b.locked = 0
	} else {
		b.setLocks(unix.SOCK_RCVBUF_LOCK)
	}
}

func (b *ReceiveBuffer) setLocks(locks int) bool {
	return setOption(b.raw, unix.SOL_SOCKET, unix.SO_BUF_LOCK, locks)
}

// enlarge grows an unlocked buffer to nearly size. The kernel's autotuning would not do that. It grows a buffer only when
// a round trip carries more data than any earlier one, and a buffer that has shrunk makes that impossible.
//
// The kernel makes room for a low-water mark, within net.ipv4.tcp_rmem, and keeps the room afterwards. The room for
// each byte depends on the kernel and the network card, so the mark rises in steps. Restoring the mark wakes a
// reader for any data that has arrived meanwhile.
func (b *ReceiveBuffer) enlarge(size int) {
	for mark := size / 8; mark < size && b.size() < size/8*7; mark += mark / 8 {
		setOption(b.raw, unix.SOL_SOCKET, unix.SO_RCVLOWAT, mark)
	}
	setOption(b.raw, unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1)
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
	pair   *Pair
	unsent int // TCP_NOTSENT_LOWAT; 0: the system's default
}

// Init prepares b for a socket, which is an end of pair.
func (b *SendBuffer) Init(raw syscall.RawConn, pair *Pair) {
	b.raw, b.pair = raw, pair
	b.Buffer.Init(b, true)
}

// Sizes implements [budget.Queue].
func (b *SendBuffer) Sizes() (least, wanted int) {
	return leastSend, query(b.raw, func(fd int) (int, error) { return unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF) })
}

// RoundTrip implements [budget.Queue].
func (b *SendBuffer) RoundTrip() time.Duration { return roundTrip(b.raw) }

var _ budget.Sender = (*SendBuffer)(nil)

// Reset implements [budget.Sender].
func (b *SendBuffer) Reset() { b.pair.Reset() }

// Limit implements [budget.Queue].
func (b *SendBuffer) Limit(size int, full bool) {
	unsent := size / 2 // the kernel can exceed the mark to fill its last packet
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
