// Package gso sends and receives runs of UDP datagrams with one system call, for the underlay and for
// guests. A run has datagrams of one size, except that the last may be shorter. Linux splits a run when sending
// (UDP_SEGMENT), and joins datagrams into a run when receiving (UDP_GRO). Other systems have only [Fallback].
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

// A Fallback sends the runs of one destination, and splits the runs that the kernel refuses. Its value is the number
// of runs until the next try with UDP_SEGMENT. It is safe for concurrent use.
type Fallback struct{ atomic.Int32 }

// Active reports whether the destination's runs have to be sent singly.
func (f *Fallback) Active() bool { return f.Load() > 0 }

// isRefusal reports whether single datagrams may pass where their run has failed. These are all errors of
// UDP_SEGMENT in Linux's udp_send_skb:
//
//	EMSGSIZE  the datagrams exceed the path's MTU, and the kernel fragments no run
//	EINVAL    the same before Linux 6.14; or the run has too many datagrams; or the socket sends no checksums
//	EIO       the route has IPsec; or, before Linux 6.11, its device has no checksum offload
func isRefusal(err error) bool {
	return errors.Is(err, syscall.EMSGSIZE) || errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.EIO)
}

// Send calls write for a run. If the kernel refuses the run, or lacks UDP_SEGMENT (segments is false), it calls write
// for each datagram. It returns the number of sent datagrams, and the first error. After EAGAIN the caller may send
// the rest of the run later.
func (f *Fallback) Send(run []byte, segSize int, segments bool, write func(data []byte) error) (sent int, err error) {
	if len(run) <= segSize {
		if err = write(run); err != nil {
			return 0, err
		}
		return 1, nil
	}
	if !segments || f.Active() && f.Add(-1) >= 0 {
		return sendSingly(run, segSize, write)
	}
	if err = write(run); err == nil {
		return (len(run) + segSize - 1) / segSize, nil
	}
	if !isRefusal(err) {
		return 0, err
	}
	if sent, err = sendSingly(run, segSize, write); err == nil { // else the error was not about UDP_SEGMENT
		f.Store(RetryAfter)
	}
	return sent, err
}

func sendSingly(run []byte, segSize int, write func(datagram []byte) error) (sent int, err error) {
	for datagram := range slices.Chunk(run, segSize) {
		switch failed := write(datagram); {
		case failed == nil:
			sent++
		case err != nil:
		case errors.Is(failed, syscall.EAGAIN):
			return sent, failed
		default:
			err = failed
		}
	}
	return sent, err
}
