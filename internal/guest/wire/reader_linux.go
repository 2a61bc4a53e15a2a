package wire

import (
	"encoding/binary"
	"syscall"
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
	socket   *Socket
	receiver *receiver
	errno    syscall.Errno // of the last call

	headers [batchLen]struct { // struct mmsghdr
		unix.Msghdr
		len uint32
	}
	data     [batchLen]unix.Iovec
	addrs    [batchLen]sockaddr
	controls [batchLen][64]byte
	buf      []byte
}

// newReader returns a function that receives and delivers some datagrams.
func (s *Socket) newReader(to *receiver) (receive func() error) {
	r := &reader{socket: s, receiver: to, buf: make([]byte, batchLen*runRoom)}
	for i := range r.headers {
		r.data[i].Base = &r.buf[i*runRoom]
		r.data[i].SetLen(runRoom)
		r.headers[i].Msghdr = unix.Msghdr{Name: &r.addrs[i][0], Iov: &r.data[i], Iovlen: 1, Control: &r.controls[i][0]}
	}
	read := r.read
	return func() error {
		if err := s.offload.raw.Read(read); err != nil {
			return err
		}
		if r.errno != 0 {
			return r.errno
		}
		return nil
	}
}

// read delivers one batch. It returns false if the socket is empty: Go's poller then waits for the
// next datagram, without a system call that only returns EAGAIN.
func (r *reader) read(fd uintptr) (again bool) {
	for i := range r.headers {
		r.headers[i].Namelen = unix.SizeofSockaddrInet6
		r.headers[i].SetControllen(len(r.controls[i]))
	}
	// The call does not block, so the scheduler need not know of it.
	n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&r.headers)), batchLen, unix.MSG_DONTWAIT, 0, 0)
	r.errno = errno
	if errno != 0 {
		return errno != unix.EAGAIN
	}
	for i := range int(n) {
		run := r.buf[i*runRoom:][:r.headers[i].len]
		size := len(run)
		if int(r.headers[i].Controllen) >= unix.CmsgLen(4) { // UDP_GRO is the only control message that the socket asks for
			size = int(binary.NativeEndian.Uint32(r.controls[i][unix.CmsgLen(0):]))
		}
		r.socket.handle(r.receiver, run, size, r.addrs[i].get())
	}
	r.receiver.flush()
	return n == batchLen
}
