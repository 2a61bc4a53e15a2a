//go:build !linux

package wire

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"
)

// A udpSocket makes a system call for each datagram.
type udpSocket struct {
	conn  *net.UDPConn
	ended chan struct{}
}

func (u *udpSocket) open(conn *net.UDPConn, s *Socket) error {
	u.conn, u.ended = conn, make(chan struct{})
	go u.read(s)
	return nil
}

// setPoller does nothing: only Linux has a switch.
func (u *udpSocket) setPoller(Poller) error { return nil }

// dropped returns 0: only Linux tells how many datagrams it has dropped at a socket.
func (u *udpSocket) dropped() uint64 { return 0 }

func (u *udpSocket) close() {
	_ = u.conn.Close()
	<-u.ended
}

func (u *udpSocket) read(s *Socket) {
	defer close(u.ended)
	buf, to := make([]byte, 1<<16), newReceiver()
	for {
		n, from, err := u.conn.ReadFromUDPAddrPort(buf)
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // an ICMP error, for example
			time.Sleep(readErrorPause)
		default:
			s.handle(to, buf[:n], n, from)
			to.flush()
		}
	}
}

// write sends the first of the runs. It returns how many it has sent, and the error of the next.
func (u *udpSocket) write(runs []run, to netip.AddrPort) (sent int, err error) {
	for d := range slices.Chunk(runs[0].data, runs[0].size) {
		if to.IsValid() {
			_, err = u.conn.WriteToUDPAddrPort(d, to)
		} else {
			_, err = u.conn.Write(d)
		}
		if err != nil {
			return 0, err
		}
	}
	return 1, nil
}
