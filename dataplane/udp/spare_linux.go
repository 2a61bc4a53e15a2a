package udp

import (
	"math"

	"golang.org/x/sys/unix"
)

// Debian 12 and Ubuntu 24.04 give a socket room for six super-packets, which several bulk flows overflow. Only root can raise that. So
// a lone receiver gets spare sockets, over which it can let the kernel spread flows. Until then they get nothing,
// because small packets are cheaper to read from one socket.
const spareSockets = 15

// openSpares opens them if they are needed.
func (u *Underlay) openSpares() error {
	first := u.receivers[0]
	doubled, _ := unix.GetsockoptInt(first.fd, unix.SOL_SOCKET, unix.SO_RCVBUF) // it is open
	if len(u.receivers) > 1 || doubled/2 >= u.cfg.SparesBelow {
		return nil
	}
	for range spareSockets {
		fd, err := bound(u.cfg.Local, u.cfg, shareGroup)
		if err != nil {
			return err
		}
		u.receivers = append(u.receivers, &Receiver{fd: fd, vlen: maxMessages, reader: first.reader.For(fd)})
		if err := receiveOptions(fd, u.cfg); err != nil {
			return err
		}
	}
	u.Spread(false)
	return nil
}

// Spread says whether the spare sockets get flows. If the kernel cannot steer packets, they always do.
func (u *Underlay) Spread(on bool) {
	index := unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}
	if on {
		index.K = math.MaxUint32 // of no socket, so the kernel takes the flow's hash
	}
	_ = unix.SetsockoptSockFprog(u.receivers[0].fd, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, &unix.SockFprog{Len: 1, Filter: &index})
}
