//go:build !linux

package splice

import (
	"io"
	"net"
	"syscall"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// LimitSegments does nothing: only Linux counts the buffers of sockets as a process's memory.
func LimitSegments(string, syscall.RawConn) {}

func (*Pair) socketBuffers(_, _ net.Conn) []*budget.Buffer { return nil }

func isDisconnected(io.Closer) bool { return false }
