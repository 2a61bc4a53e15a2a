// Package gso sends and receives runs of UDP datagrams with one system call, for the underlay and for
// guests. A run has datagrams of one size, except that the last may be shorter. Linux cuts it when it
// sends (UDP_SEGMENT), and joins it when it receives (UDP_GRO). Other systems have only [Fallback].
package gso

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
)

// A Source is an address of the machine and, for link-local addresses, the index of its interface.
type Source struct {
	Addr netip.Addr
	Zone uint32
}

// MaxBatch is the number of runs that one system call sends.
const MaxBatch = 16

// RetryAfter is the number of sends without UDP_SEGMENT before it is tried again, because routes
// may change.
const RetryAfter = 1 << 12

// A Fallback sends runs one datagram at a time to a destination whose route refuses UDP_SEGMENT. Its
// value is the number of sends until the next try. It is safe for concurrent use.
type Fallback struct{ atomic.Int32 }

// Active reports whether the caller has to use Send instead of UDP_SEGMENT.
func (f *Fallback) Active() bool { return f.Load() > 0 }

// Refused reports whether a run has failed because of UDP_SEGMENT. EIO means a device without checksum
// offload, or IPsec. Older kernels return EINVAL for those, and also for datagrams that are too large.
func Refused(err error) bool { return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EINVAL) }

// Send calls send for each datagram of a run. It returns how many were sent, and the last error. If all
// were, the fallback becomes active: the refusal was not about their size.
func (f *Fallback) Send(run []byte, segSize int, send func(datagram []byte) error) (sent int, err error) {
	for datagram := range slices.Chunk(run, segSize) {
		if failed := send(datagram); failed != nil {
			err = failed
		} else {
			sent++
		}
	}
	if f.Add(-1) < 0 && err == nil {
		f.Store(RetryAfter)
	}
	return sent, err
}
