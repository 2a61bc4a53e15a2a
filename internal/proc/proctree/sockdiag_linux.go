package proctree

import (
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// The layouts of sock_diag(7), in bytes.
const (
	diagRequestLen = 56 // inet_diag_req_v2
	diagStatesAt   = 4

	diagMessageLen                    = 72 // inet_diag_msg
	diagStateAt                       = 1
	diagLocalPortAt, diagRemotePortAt = 4, 6
	diagLocalAt, diagRemoteAt         = 8, 24
	diagRxQueueAt, diagTxQueueAt      = 56, 60
	diagUIDAt, diagInodeAt            = 64, 68

	// diagBufferLen is the longest datagram of a netlink dump.
	diagBufferLen = 32 << 10
)

// A TCPTable reads the TCP sockets of one network namespace, for callers that poll. Each read of /proc/net/tcp walks
// the hash table of the whole machine, which takes milliseconds. sock_diag(7) lists the listeners 150 times as fast, and
// the connections 7 times. A TCPTable is not safe for concurrent use.
type TCPTable struct {
	dir    string
	diag   int // -1: the table reads /proc
	buffer []byte
}

// NewTCPTable returns the table of the process with the directory dir. It takes over diag, a netlink socket of that
// process's namespace. If diag is -1 or fails, as without the module tcp_diag, the table uses [TCPSockets].
func NewTCPTable(dir string, diag int) *TCPTable {
	t := &TCPTable{dir: dir, diag: diag}
	if protocol, err := unix.GetsockoptInt(diag, unix.SOL_SOCKET, unix.SO_PROTOCOL); err != nil || protocol != unix.NETLINK_SOCK_DIAG {
		t.Close() // another protocol would misread the requests
	}
	return t
}

// OwnTCPTable returns the table of this process's namespace.
func OwnTCPTable() *TCPTable {
	diag, _ := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG) // -1 after an error
	return NewTCPTable("/proc/self", diag)
}

// Dir returns the directory of the table's process.
func (t *TCPTable) Dir() string { return t.dir }

// Close closes the netlink socket, which keeps its namespace alive.
func (t *TCPTable) Close() {
	if t.diag >= 0 {
		_ = unix.Close(t.diag)
		t.diag = -1
	}
}

// Sockets returns the sockets that are in one of some states, which are unix.BPF_TCP_*.
func (t *TCPTable) Sockets(states ...uint64) (procfs.NetIPSocket, error) {
	var mask uint32
	for _, state := range states {
		mask |= 1 << state
	}
	if t.diag >= 0 {
		v4, err4 := t.dump(unix.AF_INET, mask)
		v6, err6 := t.dump(unix.AF_INET6, mask)
		if err4 == nil && err6 == nil {
			return slices.Concat(v4, v6), nil
		}
		t.Close()
	}
	all, err := TCPSockets(t.dir)
	wanted := all[:0]
	for _, s := range all {
		if mask&(1<<s.St) != 0 {
			wanted = append(wanted, s)
		}
	}
	return wanted, err
}

// dump asks the kernel for the sockets of one address family. It never waits: the kernel answers within the calls.
func (t *TCPTable) dump(family uint8, states uint32) (sockets procfs.NetIPSocket, err error) {
	if err := unix.Sendto(t.diag, dumpRequest(family, states), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return nil, err
	}
	if t.buffer == nil {
		t.buffer = make([]byte, diagBufferLen)
	}
	for {
		n, from, err := unix.Recvfrom(t.diag, t.buffer, unix.MSG_DONTWAIT)
		if err != nil {
			return nil, err
		}
		messages, err := syscall.ParseNetlinkMessage(t.buffer[:n])
		if sender, ok := from.(*unix.SockaddrNetlink); err != nil || !ok || sender.Pid != 0 {
			return nil, errNoDump
		}
		for _, m := range messages {
			switch {
			case m.Header.Type == unix.SOCK_DIAG_BY_FAMILY && len(m.Data) >= diagMessageLen:
				sockets = appendSocket(sockets, m.Data)
			case m.Header.Type == unix.NLMSG_DONE && len(m.Data) >= 4 && binary.NativeEndian.Uint32(m.Data) == 0: // no errno
				return sockets, nil
			default:
				return nil, errNoDump
			}
		}
	}
}

var errNoDump = errors.New("sock_diag has not listed the sockets")

func dumpRequest(family uint8, states uint32) []byte {
	b := make([]byte, unix.NLMSG_HDRLEN+diagRequestLen)
	binary.NativeEndian.PutUint32(b, uint32(len(b)))
	binary.NativeEndian.PutUint16(b[4:], unix.SOCK_DIAG_BY_FAMILY)
	binary.NativeEndian.PutUint16(b[6:], unix.NLM_F_REQUEST|unix.NLM_F_DUMP)
	request := b[unix.NLMSG_HDRLEN:]
	request[0], request[1] = family, unix.IPPROTO_TCP
	binary.NativeEndian.PutUint32(request[diagStatesAt:], states)
	return b
}

// appendSocket appends the socket of an inet_diag_msg.
func appendSocket(sockets procfs.NetIPSocket, m []byte) procfs.NetIPSocket {
	addrLen := net.IPv6len
	if m[0] == unix.AF_INET {
		addrLen = net.IPv4len
	}
	port := func(at int) uint64 { return uint64(binary.BigEndian.Uint16(m[at:])) }
	number := func(at int) uint64 { return uint64(binary.NativeEndian.Uint32(m[at:])) }
	s := newElement(sockets)
	s.LocalAddr, s.LocalPort = slices.Clone(m[diagLocalAt:][:addrLen]), port(diagLocalPortAt)
	s.RemAddr, s.RemPort = slices.Clone(m[diagRemoteAt:][:addrLen]), port(diagRemotePortAt)
	s.St, s.RxQueue, s.UID, s.Inode = uint64(m[diagStateAt]), number(diagRxQueueAt), number(diagUIDAt), number(diagInodeAt)
	if s.St != unix.BPF_TCP_LISTEN { // a listener has the limit of its backlog there
		s.TxQueue = number(diagTxQueueAt)
	}
	return append(sockets, s)
}

// newElement returns a new element for a list. procfs does not export the type of a socket.
func newElement[T any]([]*T) *T { return new(T) }
