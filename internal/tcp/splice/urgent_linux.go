package splice

import (
	"errors"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// An urgentCopy passes the urgent bytes (MSG_OOB) of one socket on to another, as urgent and at their place in the stream.
// If the destination is no socket, it drops them.
//
// A read stops before an urgent byte, but one that begins there passes it without a trace. So each read has to follow a
// call of await. The source keeps its urgent bytes inline: otherwise a lone one would not wake Go's poller.
type urgentCopy struct {
	pair   *Pair
	writes *Writes // of out
	in     syscall.RawConn
	out    syscall.RawConn       // may be nil
	look   func(fd uintptr) bool // once, because each method value allocates
	data   [1]byte
	taken  bool // data has an urgent byte
}

// newUrgentCopy returns nil unless src is a TCP socket.
func (p *Pair) newUrgentCopy(dst, src net.Conn, writes *Writes) *urgentCopy {
	from, ok := src.(budget.LazyTCPSocket)
	if !ok {
		return nil
	}
	u := &urgentCopy{pair: p, writes: writes, in: rawConn(from)}
	if to, ok := dst.(budget.LazyTCPSocket); ok {
		u.out = rawConn(to)
	}
	u.look = u.take
	setOption(u.in, unix.SOL_SOCKET, unix.SO_OOBINLINE, 1)
	return u
}

// await copies urgent bytes until the source has ordinary data, has ended or has failed. It returns an error for
// [Pair.Finish]. u may be nil.
func (u *urgentCopy) await() error {
	for u != nil {
		if err := u.in.Read(u.look); err != nil || !u.taken {
			return err
		}
		if err := u.send(); err != nil {
			return WriteError{err}
		}
	}
	return nil
}

// take reads the next byte if that is urgent. It returns false if there is nothing to read yet.
func (u *urgentCopy) take(fd uintptr) bool {
	events := poll(fd, unix.POLLIN|unix.POLLPRI)
	u.taken = false
	for events&unix.POLLPRI != 0 && isAtMark(fd) {
		n, err := unix.Read(int(fd), u.data[:])
		if u.taken = n == 1; !errors.Is(err, unix.EAGAIN) { // see IsBlockedByUrgent
			break
		}
	}
	return events != 0
}

// IsBlockedByUrgent reports whether a read that has returned EAGAIN has to be repeated. Linux returns that at an urgent
// byte while a signal is pending, although data follows, and no event reports that data again.
func IsBlockedByUrgent(fd int) bool {
	const both = unix.POLLIN | unix.POLLPRI
	return poll(uintptr(fd), both)&both == both
}

func isAtMark(fd uintptr) bool {
	at, _ := unix.IoctlGetInt(int(fd), unix.SIOCATMARK) // after an error it is 0
	return at != 0
}

func (u *urgentCopy) send() error {
	if u.out == nil {
		return nil
	}
	var err error
	closed := u.out.Write(func(fd uintptr) bool {
		u.writes.Begin()
		err = unix.Send(int(fd), u.data[:], unix.MSG_OOB|unix.MSG_NOSIGNAL)
		u.writes.End(err)
		return !errors.Is(err, unix.EAGAIN)
	})
	if closed != nil {
		return closed
	}
	if err == nil {
		u.pair.Copied(1)
	}
	return os.NewSyscallError("send", err)
}
