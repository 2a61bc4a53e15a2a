//go:build !linux

package datagram

import (
	"errors"
	"io"
	"net"
)

// A Socket is a UDP socket that serves many peers.
type Socket struct{ conn *net.UDPConn }

// Adopt returns the Socket of c.
func Adopt(c *net.UDPConn) *Socket { return &Socket{c} }

// Serve passes the socket's datagrams to handle, until the socket is closed.
func (s *Socket) Serve(handle func(out *Batch, from Route, r Run)) error {
	buf, out := make([]byte, 1<<16), new(Batch)
	for {
		n, from, err := s.conn.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return err
		}
		if err == nil {
			handle(out, Route{Peer: from}, One(buf[:n]))
			out.Flush()
		}
	}
}

// To returns the sender to a peer.
func (s *Socket) To(to Route) Sender { return &peer{s, to} }

type peer struct {
	socket *Socket
	route  Route
}

func (p *peer) SendRuns(list []Queued) int {
	list[0].sendEach(nil, func(r Run) error {
		_, err := p.socket.conn.WriteToUDPAddrPort(r.Data, p.route.Peer)
		return err
	})
	return 1
}

func socketEnd(io.ReadWriteCloser) End { return nil }
