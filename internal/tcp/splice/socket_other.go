//go:build !linux

package splice

import (
	"net"
	"syscall"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// LimitSegments does nothing: only Linux counts the buffers of sockets as a process's memory.
func LimitSegments(string, syscall.RawConn) {}

func (*Pair) socketBuffers(_, _ net.Conn) []*budget.Buffer { return nil }

// An urgentCopy does nothing: on this system a socket drops its urgent bytes.
type urgentCopy struct{}

func (*Pair) newUrgentCopy(_, _ net.Conn, _ *Writes) *urgentCopy { return nil }

func (*urgentCopy) await() error { return nil }
