//go:build linux

package doctor

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/diagnose"
)

// leastReceiveBuffer is enough for bulk flows, in bytes. Only large bursts need all of [drops.ReceiveBuffer].
const leastReceiveBuffer = 1 << 20

// leastSendBuffer is enough for sending, because a node queues the packets that do not fit.
const leastSendBuffer = 208 << 10

// sockets checks low ports, echo sockets, buffers and UDP offloads.
func (h *host) sockets(context.Context) []diagnose.Finding {
	return []diagnose.Finding{h.lowPorts(), h.pingRange(), h.buffers(), segmentation()}
}

func (h *host) lowPorts() diagnose.Finding {
	const name = "net.ipv4.ip_unprivileged_port_start"
	s := h.read("proc/sys/net/ipv4/ip_unprivileged_port_start")
	first, err := strconv.Atoi(s)
	switch {
	case err != nil:
		return warn("low ports", "", "%s cannot be read", name)
	case first > 80 && !h.capable(unix.CAP_NET_BIND_SERVICE):
		return warn("low ports", h.netSysctl(name, "80"), "this user may open ports from %d on: lower ports of services are served at their number + 8000, port 80 at 8080", first)
	}
	return ok("low ports", "this user may open ports from %d on", first)
}

// pingRange checks for echo sockets. Tasks need them to ping outside addresses, and
// they give the best measurement of path MTUs.
func (h *host) pingRange() diagnose.Finding {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMP)
	if err == nil {
		_ = unix.Close(fd) // nothing was sent
		return ok("ping", "this user may open echo sockets")
	}
	allowed := strings.Join(strings.Fields(h.read("proc/sys/net/ipv4/ping_group_range")), " ")
	return warn("ping", h.netSysctl("net.ipv4.ping_group_range", "0 2147483647"),
		"this user may not open echo sockets (net.ipv4.ping_group_range is %q): tasks cannot ping outside, and path MTUs are estimates", allowed)
}

func (h *host) buffers() diagnose.Finding {
	receive, err1 := bufferSize(unix.SO_RCVBUF)
	send, err2 := bufferSize(unix.SO_SNDBUF)
	if err := errors.Join(err1, err2); err != nil {
		return warn("socket buffers", "", "unknown: %v", err)
	}
	found := fmt.Sprintf("%d KiB to receive, %d KiB to send", receive>>10, send>>10)
	var remedies []string
	if receive < leastReceiveBuffer {
		remedies = append(remedies, "net.core.rmem_max="+strconv.Itoa(drops.ReceiveBuffer))
	}
	if send < leastSendBuffer {
		remedies = append(remedies, "net.core.wmem_max="+strconv.Itoa(drops.ReceiveBuffer))
	}
	if remedies == nil {
		return ok("socket buffers", "%s, enough for a node", found)
	}
	return warn("socket buffers", h.sysctls(remedies...),
		"%s, but a node needs %d KiB: bursts of packets are dropped", found, leastReceiveBuffer>>10)
}

// bufferSize returns how many bytes a socket gets when it requests [drops.ReceiveBuffer].
func bufferSize(option int) (int, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("UDP socket: %w", err)
	}
	defer unix.Close(fd) //nolint:errcheck // nothing was sent
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, drops.ReceiveBuffer); err != nil {
		return 0, fmt.Errorf("socket buffer: %w", err)
	}
	got, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, option)
	// The kernel doubles it for its own accounting, socket(7).
	return got / 2, err
}

// segmentation tries UDP_SEGMENT and UDP_GRO on loopback, with which one system call
// carries many datagrams.
func segmentation() diagnose.Finding {
	gso, gro, err := trySegments()
	switch {
	case err != nil:
		return warn("udp offload", "", "unknown: %v", err)
	case !gso:
		return warn("udp offload", "install Linux 5.0 or later", "no UDP_SEGMENT: each datagram costs a system call")
	case !gro:
		return warn("udp offload", "install Linux 5.0 or later", "UDP_SEGMENT but no UDP_GRO: each received datagram costs a system call")
	}
	return ok("udp offload", "UDP_SEGMENT and UDP_GRO: one system call carries many datagrams")
}

// A run of datagrams for the trial.
const (
	segmentSize = 1000
	segments    = 4
)

func trySegments() (gso, gro bool, err error) {
	to, at, err := loopbackSocket()
	if err != nil {
		return false, false, err
	}
	defer unix.Close(to) //nolint:errcheck // a trial
	gro = unix.SetsockoptInt(to, unix.IPPROTO_UDP, unix.UDP_GRO, 1) == nil
	from, _, err := loopbackSocket()
	if err != nil {
		return false, gro, err
	}
	defer unix.Close(from) //nolint:errcheck // a trial
	control := make([]byte, unix.CmsgSpace(2))
	head := cmsghdr(control)
	head.Level, head.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
	head.SetLen(unix.CmsgLen(2))
	binary.NativeEndian.PutUint16(control[unix.CmsgLen(0):], segmentSize)
	if err := unix.Sendmsg(from, make([]byte, segments*segmentSize), control, at, 0); err != nil {
		if e := errno(err); e == unix.EINVAL || e == unix.EIO || e == unix.EMSGSIZE {
			return false, gro, nil
		}
		return false, gro, fmt.Errorf("send on loopback: %w", err)
	}
	_, err = receiveSoon(to, make([]byte, 2*segments*segmentSize)) // before Linux 5.11, loopback splits the run in spite of UDP_GRO
	return true, gro, err
}

func loopbackSocket() (fd int, at unix.Sockaddr, err error) {
	fd, err = unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, nil, fmt.Errorf("UDP socket: %w", err)
	}
	if err = unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err == nil {
		at, err = unix.Getsockname(fd)
	}
	if err != nil {
		_ = unix.Close(fd) // nothing was sent
		return -1, nil, fmt.Errorf("bind on loopback: %w", err)
	}
	return fd, at, nil
}

// receiveSoon receives one message. It waits for a second at most.
func receiveSoon(fd int, b []byte) (int, error) {
	if err := poll(fd, unix.POLLIN, 1000); err != nil {
		return 0, fmt.Errorf("receive on loopback: %w", err)
	}
	n, _, err := unix.Recvfrom(fd, b, 0)
	return n, err
}

// poll waits for data for up to ms milliseconds. It returns unix.EAGAIN if none
// arrives.
func poll(fd int, events int16, ms int) error {
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, ms)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return err
		case n == 0:
			return unix.EAGAIN
		default:
			return nil
		}
	}
}
