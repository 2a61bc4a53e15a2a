package traffic

import (
	"encoding/binary"
	"errors"
	"math"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// A client is the only address that a sink serves. The zero value admits all.
type client netip.Addr

func (c client) admits(from netip.Addr) bool {
	return !netip.Addr(c).IsValid() || netip.Addr(c) == from.Unmap()
}

// accept returns the client's next connection, and closes those of others. The kernel may refuse filters on TCP sockets.
func (c client) accept(l *net.TCPListener) (*net.TCPConn, error) {
	for {
		conn, err := l.AcceptTCP()
		if err != nil || c.admits(conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()) {
			return conn, err
		}
		conn.Close()
	}
}

// acceptRaw is accept4(2). It closes the connection of another address, and reports ECONNABORTED.
func (c client) acceptRaw(listener, flags int) (int, error) {
	conn, from, err := unix.Accept4(listener, flags)
	var addr netip.Addr
	switch from := from.(type) {
	case *unix.SockaddrInet4:
		addr = netip.AddrFrom4(from.Addr)
	case *unix.SockaddrInet6:
		addr = netip.AddrFrom16(from.Addr)
	}
	if err == nil && !c.admits(addr) {
		_ = unix.Close(conn) // nothing was written
		return -1, unix.ECONNABORTED
	}
	return conn, err
}

// filter makes the kernel drop the datagrams of others.
func (c client) filter(conn *net.UDPConn) error {
	const networkHeader = 1<<32 - 0x100000 // SKF_NET_OFF
	addr, at := netip.Addr(c).AsSlice(), uint32(networkHeader+12)
	switch len(addr) {
	case 0:
		return nil
	case net.IPv6len:
		at = networkHeader + 8
	}
	var program []unix.SockFilter
	for i := 0; i < len(addr); i += 4 {
		program = append(program,
			unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: at + uint32(i)},
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: binary.BigEndian.Uint32(addr[i:]), Jt: 1},
			unix.SockFilter{Code: unix.BPF_RET})
	}
	program = append(program, unix.SockFilter{Code: unix.BPF_RET, K: math.MaxUint32})
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	})
	return errors.Join(err, closed)
}
