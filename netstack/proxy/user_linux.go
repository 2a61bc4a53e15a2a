package proxy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// overflowUID is the user ID that the kernel reports for users without a mapping in a
// user namespace (default of /proc/sys/kernel/overflowuid). Outside of user namespaces
// it is the user nobody.
const overflowUID = 65534

// isThisUser reports whether uid is this process's user or root. It is false for
// overflowUID where that may be any unmapped user.
func isThisUser(uid int) bool {
	if uid == overflowUID && !allUsersMapped() {
		return false
	}
	return uid == 0 || uid == os.Geteuid()
}

// isOwnSocket reports whether this user or root has the socket of this machine at remote that is
// connected to local, or for UDP may send there.
func isOwnSocket(local, remote net.Addr) bool {
	peer, err := peerSocket(local, remote)
	if _, udp := local.(*net.UDPAddr); udp && err != nil {
		if find := udpFinder(local); find != nil {
			peer, err = find(local, remote)
		}
	}
	return err == nil && !peer.isClosed() && isThisUser(peer.uid)
}

// A socketFinder returns the socket at remote that is connected to local, or may send there.
type socketFinder func(local, remote net.Addr) (diagSocket, error)

// udpFinder returns a way to look up UDP sockets, or nil. Some kernels describe TCP sockets only, so it
// tests each way with the open socket at own.
func udpFinder(own net.Addr) socketFinder {
	for _, find := range []socketFinder{peerSocket, listedSocket} {
		if _, err := find(own, own); err == nil {
			return find
		}
	}
	return nil
}

// A clientUser is the user who runs a SOCKS client on this machine.
type clientUser struct {
	uid  int
	find socketFinder
}

// userOf returns the user of the client of c. ok is false if that is unknown, or if the users of
// datagrams to relay cannot be looked up.
func userOf(c net.Conn, relay net.Addr) (u clientUser, ok bool) {
	peer, err := peerSocket(c.LocalAddr(), c.RemoteAddr())
	if err != nil || peer.isClosed() {
		return u, false
	}
	if peer.uid == overflowUID && !allUsersMapped() {
		return u, false
	}
	u = clientUser{uid: peer.uid, find: udpFinder(relay)}
	return u, u.find != nil
}

// owns reports whether the user has the UDP socket at remote.
func (u clientUser) owns(local, remote net.Addr) bool {
	peer, err := u.find(local, remote)
	return err == nil && !peer.isClosed() && peer.uid == u.uid
}

// listedSocket replaces peerSocket for UDP on kernels that do not describe such sockets
// one by one. It searches /proc/net. If several sockets match, all must belong to the
// same user.
func listedSocket(_, remote net.Addr) (diagSocket, error) {
	fs, err := procfs.NewFS("/proc/self")
	if err != nil {
		return diagSocket{}, err
	}
	four, err4 := fs.NetUDP()
	six, err6 := fs.NetUDP6()
	if err4 != nil && err6 != nil {
		return diagSocket{}, fmt.Errorf("list UDP sockets: %w", errors.Join(err4, err6))
	}
	at := serving.AddrPort(remote)
	var found []diagSocket
	for _, l := range append(four, six...) {
		addr, _ := netip.AddrFromSlice(l.LocalAddr)
		covers := addr.IsUnspecified() || addr.Unmap() == at.Addr()
		if l.LocalPort == uint64(at.Port()) && covers {
			found = append(found, diagSocket{uid: int(l.UID), inode: uint32(l.Inode)})
		}
	}
	if len(found) == 0 {
		return diagSocket{}, errNoSocket
	}
	for _, other := range found {
		if other.uid != found[0].uid {
			return diagSocket{}, errors.New("sockets of several users are bound to the port")
		}
	}
	return found[0], nil
}
