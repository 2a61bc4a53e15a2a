//go:build !linux

package wire

import (
	"net"
	"net/netip"
)

// offload is empty: here each datagram takes a system call.
type offload struct{}

func (offload) init(*net.UDPConn) {}

// newReader returns a function that receives and delivers one datagram.
func (s *Socket) newReader(to *receiver) (receive func() error) {
	buf := make([]byte, 1<<16)
	return func() error {
		n, from, err := s.conn.ReadFromUDPAddrPort(buf)
		if err == nil {
			s.handle(to, buf[:n], n, from)
			to.flush()
		}
		return err
	}
}

func (s *Socket) write(run []byte, size int, to netip.AddrPort) (err error) {
	for len(run) > 0 && err == nil {
		d := run[:min(size, len(run))]
		run = run[len(d):]
		if to.IsValid() {
			_, err = s.conn.WriteToUDPAddrPort(d, to)
		} else {
			_, err = s.conn.Write(d)
		}
	}
	return err
}
