//go:build !linux

package guestlink

import (
	"net"
	"net/netip"
)

// offload is empty: here each datagram takes a system call.
type offload struct{}

func (offload) init(*net.UDPConn) {}

func (s *Socket) read(buf []byte) (n, size int, from netip.AddrPort, err error) {
	n, from, err = s.conn.ReadFromUDPAddrPort(buf)
	return n, n, from, err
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
