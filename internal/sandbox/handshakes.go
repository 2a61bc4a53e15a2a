package sandbox

import (
	"context"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// A server that closes its listener resets the connections that it has not accepted, and most stopping servers close
// connections on which no request has arrived. Their clients have had a SYN-ACK, so no balancer can take them to another
// backend. A stop signal therefore waits for them.

const (
	// maxHandshakeTime limits the wait. It covers a SYN-ACK that is repeated after 1 s and 3 s.
	maxHandshakeTime = 5 * time.Second
	// firstRequestTime is how long a new connection that stays open gets for its first request.
	firstRequestTime = time.Second
	// handshakeInterval is the time between two looks at the sockets.
	handshakeInterval = 50 * time.Millisecond
)

// Handshakes follows the TCP connections that clients open to the servers of a sandbox. It is
// not safe for concurrent use.
type Handshakes struct {
	table *proctree.TCPTable
	// opened has the time at which each connection was first seen established. It is zero for
	// those that were established at the beginning.
	opened map[inbound]time.Time
}

// An inbound connection leads from a client to a port of the sandbox.
type inbound struct {
	client netip.AddrPort
	port   uint64
}

// WatchHandshakes notes which connections to the sandbox exist. Call it before the sandbox
// drains, and only for a sandbox with a network namespace of its own. Wait has to follow, once.
func (s *Session) WatchHandshakes() *Handshakes {
	h := &Handshakes{table: s.TCPTable(context.Background())}
	h.pending(time.Time{})
	return h
}

// Wait returns when the sandbox's servers have accepted all connections, and each connection that is new since WatchHandshakes
// has ended or has had a second for its first request. It waits for five seconds at most, and until ctx ends.
func (h *Handshakes) Wait(ctx context.Context) {
	defer h.table.Close()
	ctx, cancel := context.WithTimeout(ctx, maxHandshakeTime)
	defer cancel()
	for ctx.Err() == nil && h.pending(time.Now()) {
		backoff.Sleep(ctx, handshakeInterval)
	}
}

// pending reads the sockets, and reports whether Wait has to go on.
func (h *Handshakes) pending(now time.Time) (pending bool) {
	sockets, _ := h.table.Sockets(unix.BPF_TCP_LISTEN, unix.BPF_TCP_SYN_RECV, unix.BPF_TCP_ESTABLISHED) // none if the shim has ended
	listening := make(map[uint64]bool)
	for _, s := range sockets {
		if s.St == unix.BPF_TCP_LISTEN {
			listening[s.LocalPort] = true
			pending = pending || s.RxQueue > 0 // of a listener: connections to accept
		}
	}
	opened := make(map[inbound]time.Time)
	for _, s := range sockets {
		if !listening[s.LocalPort] || s.RemAddr.IsLoopback() {
			continue
		}
		switch s.St {
		case unix.BPF_TCP_SYN_RECV:
			pending = true
		case unix.BPF_TCP_ESTABLISHED:
			client, _ := netip.AddrFromSlice(s.RemAddr) // it has 4 or 16 bytes
			c := inbound{netip.AddrPortFrom(client, uint16(s.RemPort)), s.LocalPort}
			since, known := h.opened[c]
			if !known {
				since = now
			}
			opened[c] = since
			pending = pending || now.Sub(since) < firstRequestTime
		}
	}
	h.opened = opened
	return pending
}
