package splice

import (
	"io"
	"syscall"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// A Status is the state of a TCP connection.
type Status struct {
	Closed  bool // by this process
	Ended   bool // both directions have ended, in good order or not
	Failed  bool // by a reset or a timeout. A socket forgets that once a call has returned the error
	HasFIN  bool // the peer's FIN has arrived. For a socket that has forgotten its failure, it is true too
	Unacked int  // bytes that the peer has not acknowledged, sent or not, also after a reset; a FIN counts as one
	// InFlight means that some of those bytes are on their way. Otherwise they wait until the peer reads.
	InFlight bool
}

// StatusOf returns the status of a TCP socket, or of a connection with a method Status. That of others is the zero value.
func StatusOf(c io.Closer) Status {
	switch c := c.(type) {
	case interface{ Status() Status }:
		return c.Status()
	case wrapper:
		return StatusOf(c.NetConn())
	case budget.LazyTCPSocket:
		var s Status
		closed := rawConn(c).Control(func(fd uintptr) { s = socketStatus(fd) })
		s.Closed = closed != nil
		return s
	}
	return Status{}
}

// pendingError returns the error that the next call on a failed connection would get. A socket then forgets it.
func pendingError(c io.Closer) error {
	switch c := c.(type) {
	case wrapper:
		return pendingError(c.NetConn())
	case budget.LazyTCPSocket:
		var err error
		_ = rawConn(c).Control(func(fd uintptr) { err = socketError(fd) }) // a closed socket has none
		return err
	}
	return syscall.ECONNRESET
}

func rawConn(c syscall.Conn) syscall.RawConn {
	raw, _ := c.SyscallConn() // fails only for a nil connection
	return raw
}
