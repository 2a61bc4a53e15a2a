//go:build !linux

package wire

import (
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// The sizes of the socket's buffers, in bytes. macOS refuses a size above its limit, where Linux reduces it.
const receiveBuffer, sendBuffer = 2 << 20, 2 << 20

// A udpSocket makes a system call for each datagram.
type udpSocket struct {
	conn     *net.UDPConn
	ended    chan struct{}
	segments bool // never: write takes one datagram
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

// This socket has no queues: it serves one link, and no worker of a switch writes to it.
func (u *udpSocket) admits([]sendq.Run) bool                                  { return true }
func (u *udpSocket) send(_ sendq.Run, write func() (int, error)) (int, error) { return write() }
func (u *udpSocket) busy() bool                                               { return false }

// write sends the first of the runs, which is one datagram.
func (u *udpSocket) write(runs []sendq.Run, to netip.AddrPort) (sent int, err error) {
	if to.IsValid() {
		_, err = u.conn.WriteToUDPAddrPort(runs[0].Data, to)
	} else {
		_, err = u.conn.Write(runs[0].Data)
	}
	if err != nil {
		return 0, err
	}
	return 1, nil
}
