package endpoint

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/neterr"
)

// lookupInterval is the time between two looks at a network that may not know all names yet.
const lookupInterval = 20 * time.Millisecond

// A Target is what a name or an address means.
type Target struct {
	Network *directory.Snapshot // nil: outside of the networks
	Addrs   []netip.Addr        // in random order; not empty
}

// A fallback looks for a name or address that the networks do not have. If it finds nothing, it
// returns unknown.
type fallback func(s scope, unknown error) (Target, error)

// Resolve returns the meaning of a name or an IP address on the networks. Unlike DNS it also knows a
// task by its name without the ID, such as web.1. Its errors wrap neterr's ErrNoName, ErrOutside or
// ErrUnavailable, unless the networks cannot be used.
func (e *Endpoint) Resolve(ctx context.Context, name string) (Target, error) {
	return e.resolve(ctx, name, func(s scope, unknown error) (Target, error) {
		for _, snap := range s {
			if ep := TaskNamed(snap, name); ep != nil {
				return Target{snap, []netip.Addr{ep.Addr}}, nil
			}
		}
		return Target{}, unknown
	})
}

// TaskNamed returns the endpoint of a task by its name without the ID, or nil.
func TaskNamed(snap *directory.Snapshot, name string) *directory.Endpoint {
	for _, ep := range snap.Endpoints.All() {
		if id, ok := strings.CutPrefix(ep.Name, name+"."); ok && ep.Kind == directory.Task && !strings.Contains(id, ".") {
			return ep
		}
	}
	return nil
}

// resolve looks a name up as sandboxes do. While a network is young it does not give up on a name.
func (e *Endpoint) resolve(ctx context.Context, name string, otherwise fallback) (Target, error) {
	for {
		s, err := e.scope(ctx)
		if err != nil {
			return Target{}, err
		}
		if addr, err := netip.ParseAddr(name); err == nil {
			snap, err := s.networkOf(addr.Unmap())
			if err != nil {
				return otherwise(s, err)
			}
			return Target{snap, []netip.Addr{addr.Unmap()}}, nil
		}
		young := s.young() // before the lookup, which then sees all that was learned
		switch m := e.Names.Meaning(s.forResolver(), name); {
		case len(m.Addrs) > 0:
			return Target{m.Network, m.Addrs}, nil
		case m.Learning:
		case m.Network != nil:
			return Target{}, fmt.Errorf("%w: no task of %s accepts connections now", neterr.ErrUnavailable, name)
		default:
			t, err := otherwise(s, fmt.Errorf("%w on %s", neterr.ErrNoName, s))
			if !young || !errors.Is(err, neterr.ErrNoName) {
				return t, err
			}
		}
		if !backoff.Sleep(ctx, lookupInterval) {
			return Target{}, ctx.Err()
		}
	}
}

// Complete returns the snapshots of the networks, once they know all their names.
func (e *Endpoint) Complete(ctx context.Context) ([]*directory.Snapshot, error) {
	for {
		s, err := e.scope(ctx)
		if err != nil || !s.young() {
			return s, err
		}
		if !backoff.Sleep(ctx, lookupInterval) {
			return nil, ctx.Err()
		}
	}
}

// Resolver returns a resolver for the names of the networks. It answers from the snapshots, without a
// packet. Other names do not exist.
func (e *Endpoint) Resolver() *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		if _, err := e.scope(ctx); err != nil {
			return nil, err
		}
		client, server := net.Pipe() // no PacketConn, so the resolver frames messages as on TCP
		go e.serveDNS(ctx, server)
		return client, nil
	}}
}

// serveDNS answers the one query that Go's resolver sends on a connection (RFC 1035 §4.2.2). It ends
// with that lookup.
func (e *Endpoint) serveDNS(ctx context.Context, c net.Conn) {
	defer c.Close()
	var length uint16
	if binary.Read(c, binary.BigEndian, &length) != nil {
		return
	}
	query := make([]byte, length)
	if _, err := io.ReadFull(c, query); err != nil {
		return
	}
	for {
		s, err := e.scope(ctx)
		if err != nil {
			return
		}
		reply, learning := e.Names.AnswerLocally(s.forResolver(), query)
		if !learning {
			_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
			return
		}
		if !backoff.Sleep(ctx, lookupInterval) {
			return
		}
	}
}
