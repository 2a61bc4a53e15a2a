package wire

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// batchLen is the number of runs that one system call receives. More would leave the cache
	// before they are opened.
	batchLen = 6
	// runRoom holds the largest run of UDP_GRO.
	runRoom = 1 << 16
)

// A reader receives several runs with one recvmmsg(2). Their packets are joined together, and of
// consecutive acknowledgments only the last is delivered.
type reader struct {
	fd       int
	socket   *Socket
	receiver *receiver

	headers  [batchLen]mmsghdr
	data     [batchLen]unix.Iovec
	addrs    [batchLen]sockaddr
	controls [batchLen][64]byte
	buf      []byte
}

func newReader(fd int, s *Socket) *reader {
	r := &reader{fd: fd, socket: s, receiver: newReceiver(), buf: make([]byte, batchLen*runRoom)}
	for i := range r.headers {
		r.data[i].Base = &r.buf[i*runRoom]
		r.data[i].SetLen(runRoom)
		r.headers[i].Msghdr = unix.Msghdr{Name: &r.addrs[i][0], Iov: &r.data[i], Iovlen: 1, Control: &r.controls[i][0]}
	}
	return r
}

// read delivers one batch. It returns its size in bytes, and whether more may wait.
func (r *reader) read() (bytes int, more bool) {
	for i := range r.headers {
		r.headers[i].Namelen = unix.SizeofSockaddrInet6
		r.headers[i].SetControllen(len(r.controls[i]))
	}
	// The call does not block, so the scheduler need not know of it.
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, uintptr(r.fd), uintptr(unsafe.Pointer(&r.headers)), batchLen, unix.MSG_DONTWAIT, 0, 0)
	if errno != 0 {
		return 0, errno != unix.EAGAIN // others report an ICMP error, once
	}
	for i := range int(n) {
		run := r.buf[i*runRoom:][:r.headers[i].len]
		size := len(run)
		bytes += size
		if int(r.headers[i].Controllen) >= unix.CmsgLen(4) { // UDP_GRO is the only control message that the socket asks for
			size = int(binary.NativeEndian.Uint32(r.controls[i][unix.CmsgLen(0):]))
		}
		r.socket.handle(r.receiver, run, size, r.addrs[i].get())
	}
	r.receiver.flush()
	return bytes, n == batchLen
}
