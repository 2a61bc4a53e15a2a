//go:build !linux

package splice

import (
	"net"
	"syscall"

	"github.com/ovnd/ovnd/internal/util/budget"
)

// LimitSegments does nothing: only Linux counts the buffers of sockets as a process's memory.
func LimitSegments(string, syscall.RawConn) {}

func (*Pair) socketBuffers(_, _ net.Conn) []*budget.Buffer { return nil }
