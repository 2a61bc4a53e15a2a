package endpoint

import (
	"context"
	"encoding/binary"
	"io"
	"net"
)

// Resolver returns a resolver for the names of the networks; no networks means all invited ones.
// It answers from the directory, without a packet. Other names do not exist.
func (n *Net) Resolver(networks []string) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		s, err := n.scope(ctx, networks)
		if err != nil {
			return nil, err
		}
		client, server := net.Pipe() // no PacketConn, so the resolver frames messages as on TCP
		if !n.start(func() { n.serveDNS(ctx, s, server) }) {
			return nil, net.ErrClosed
		}
		return client, nil
	}}
}

// serveDNS answers the one query that Go's resolver sends on a connection (RFC 1035 §4.2.2).
func (n *Net) serveDNS(ctx context.Context, s scope, c net.Conn) {
	defer c.Close()
	defer context.AfterFunc(n.ctx, func() { _ = c.Close() })()
	var length uint16
	if binary.Read(c, binary.BigEndian, &length) != nil {
		return
	}
	query := make([]byte, length)
	if _, err := io.ReadFull(c, query); err != nil {
		return
	}
	for {
		reply, learning := n.names.AnswerLocally(s.forResolver(), query)
		if !learning {
			_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(reply))), reply...))
			return
		}
		if n.pause(ctx) != nil {
			return
		}
	}
}
