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

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// lookupInterval is the time between two lookups on a network that may not know all names yet.
const lookupInterval = 20 * time.Millisecond

// A Target is the result of resolving a name or an address.
type Target struct {
	Network *directory.Snapshot // nil: outside of the networks
	Addrs   []netip.Addr        // in random order; not empty, except with an error
}

// A fallback looks for a name or address that the networks do not have. If it finds nothing, it
// returns unknown.
type fallback func(s scope, unknown error) (Target, error)

// Resolve looks up a name or an IP address on the networks. Unlike DNS it also knows a
// task by its name without the ID, such as web.1. Its errors wrap neterr's ErrNoName, ErrOutside or
// ErrUnavailable, unless the networks cannot be used.
func (e *Endpoint) Resolve(ctx context.Context, name string) (Target, error) {
	inside := *e
	inside.Egress = nil
	return inside.resolve(ctx, name, func(s scope, unknown error) (Target, error) {
		for _, snap := range s {
			if ep := TaskNamed(snap, name); ep != nil {
				return Target{snap, []netip.Addr{ep.Addr}}, nil
			}
		}
		return Target{}, unknown
	})
}

// Locate returns the target that [Endpoint.Dial] would connect to. For a service without a ready task it returns
// the network together with the error.
func (e *Endpoint) Locate(ctx context.Context, name string) (Target, error) {
	return e.resolve(ctx, name, e.outside(ctx, name))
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

// resolve looks a name up as sandboxes do. It retries an unknown name while a network is young.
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
		young := s.young() // read before the lookup, so that the last lookup sees all names
		switch m := e.meaning(ctx, s, name); {
		case m.Learning:
		case m.Away != "":
			return Target{}, fmt.Errorf("%w: %s", neterr.ErrUnavailable, m.Away)
		case m.Network != nil:
			return e.target(name, m)
		default:
			t, err := otherwise(s, neterr.NoName(s.String()))
			if !young || !errors.Is(err, neterr.ErrNoName) {
				return t, err
			}
		}
		if !backoff.Sleep(ctx, lookupInterval) {
			return Target{}, ctx.Err()
		}
	}
}

// meaning looks a name up on the networks. As in DNS, an outside name takes precedence over a guest's name.
func (e *Endpoint) meaning(ctx context.Context, s scope, name string) resolver.Meaning {
	m := e.Names.Meaning(e.resolverScope(s), name)
	if m.Contested && e.resolvesOutside(s) && e.Names.Outranked(ctx, name, net.DefaultResolver.LookupNetIP) {
		return resolver.Meaning{Learning: m.Learning}
	}
	return m
}

// resolvesOutside reports whether names may resolve to addresses outside the networks.
func (e *Endpoint) resolvesOutside(s scope) bool {
	return e.Egress != nil && !e.NoOutsideNames && !s.internal()
}

// target returns the target of a name that a network has.
func (e *Endpoint) target(name string, m resolver.Meaning) (Target, error) {
	if warning := Ambiguity(name, m); warning != "" && e.Warn != nil {
		e.Warn(warning)
	}
	if len(m.Addrs) == 0 {
		return Target{Network: m.Network}, fmt.Errorf("%w: no task of %s accepts connections now", neterr.ErrUnavailable, name)
	}
	return Target{m.Network, m.Addrs}, nil
}

// Ambiguity returns a warning with the full names if name means different things on several networks,
// otherwise "".
func Ambiguity(name string, m resolver.Meaning) string {
	if len(m.Others) == 0 {
		return ""
	}
	return directory.AmbiguityWarning(name, m.Network.Name, NetworkNames(m.Others))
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
		reply, learning := e.Names.AnswerLocally(e.resolverScope(s), query)
		if !learning {
			_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
			return
		}
		if !backoff.Sleep(ctx, lookupInterval) {
			return
		}
	}
}
