package localhost

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

/* Handshakes under a fault

The kernel completes a handshake with a listener by itself, so connect would succeed in spite of a cut. While the
command is at an end of a fault, a socket filter on each listener drops SYNs instead. The gate reads them from the
loopback device, and the listener connects to its server (listener.go). Then the gate sends the SYN again, with a mark
that the filter accepts, or it answers with a reset. Without a fault none of this is in a packet's way. */

const (
	loopbackIndex = 1
	// idleProtocol is an EtherType for local experiments. A packet socket cannot be unbound, but no packet has this type.
	idleProtocol = 0x88b5
	// maxSYN is the MTU of the loopback device: with TCP Fast Open a SYN has data.
	maxSYN = 1 << 16
	// gateTimeout is how long the namespace may take to provide the raw sockets. It is below the lease of a fault.
	gateTimeout = 3 * time.Second

	// Offsets in a TCP header, and its flags.
	tcpFlagsAt, tcpUrgentAt = 13, 18
	flagSYN, flagACK        = uint32(encap.TCPFlagSYN), uint32(encap.TCPFlagACK)
	// synMark is the urgent pointer of a SYN that may pass. Without the flag URG, TCP ignores that field.
	synMark = 0x6f76
)

// captureSYNs is the filter of the packet socket, which sees IP headers.
var captureSYNs = []bpf.Instruction{
	bpf.LoadExtension{Num: bpf.ExtType},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.PACKET_HOST, SkipFalse: 10}, // the device shows each packet twice
	bpf.LoadExtension{Num: bpf.ExtProto},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IP, SkipFalse: 2},
	bpf.LoadMemShift{Off: 0},
	bpf.Jump{Skip: 2},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.ETH_P_IPV6, SkipFalse: 5},
	bpf.LoadConstant{Dst: bpf.RegX, Val: encap.IPv6HeaderLen},
	bpf.LoadIndirect{Off: tcpFlagsAt, Size: 1},
	bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: flagSYN | flagACK},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: flagSYN, SkipFalse: 1},
	bpf.RetConstant{Val: maxSYN},
	bpf.RetConstant{Val: 0},
}

// dropSYNs is the filter of a listener, which sees TCP headers. Its connections inherit it.
var dropSYNs = []bpf.Instruction{
	bpf.LoadAbsolute{Off: tcpFlagsAt, Size: 1},
	bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: flagSYN | flagACK},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: flagSYN, SkipFalse: 3},
	bpf.LoadAbsolute{Off: tcpUrgentAt, Size: 2},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: synMark, SkipTrue: 1},
	bpf.RetConstant{Val: 0},
	bpf.RetConstant{Val: 1<<32 - 1},
}

// A gate has the raw sockets of the namespace.
type gate struct {
	capture *os.File
	send    map[int]*os.File // by family
}

// HoldHandshakes says whether a client's connect returns only after the port has reached its server. If so, connect times out,
// is slow or is refused, just like a connection to the server's name.
func (ps *Ports) HoldHandshakes(hold bool) (err error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !hold || ps.namespace == nil {
		ps.closeGateLocked()
		return nil
	}
	if ps.gate != nil {
		return nil
	}
	if ps.gate, err = openGate(ps.namespace); err != nil {
		return fmt.Errorf("it cannot be applied to the ports at localhost: %w", err)
	}
	go ps.readSYNs(ps.gate)
	for p := range ps.open {
		err = errors.Join(err, p.filterLocked())
	}
	if err != nil {
		ps.closeGateLocked()
	}
	return err
}

// closeGateLocked lets the kernel answer SYNs again, also those that wait.
func (ps *Ports) closeGateLocked() {
	g := ps.gate
	if g == nil {
		return
	}
	ps.gate = nil
	for p := range ps.open {
		if err := p.filterLocked(); err != nil {
			ps.log.Error("a published port accepts no connections", "error", err)
		}
		for _, l := range p.listeners {
			l.admitWaiting()
		}
	}
	g.close()
}

// filterLocked gives the port's listeners their filter if there is a gate, and otherwise takes it away.
func (p *Port) filterLocked() error {
	for _, l := range p.listeners {
		if err := l.filter(p.all.gate != nil); err != nil {
			return fmt.Errorf("socket filter of port %d at localhost: %w", p.port.Published, err)
		}
	}
	return nil
}

// readSYNs passes SYNs to their listeners until the gate is closed.
func (ps *Ports) readSYNs(g *gate) {
	buf := make([]byte, maxSYN)
	for {
		n, err := g.capture.Read(buf)
		if err != nil {
			return
		}
		var p flowtrack.Parsed
		if !p.Parse(buf[:n]) || p.Protocol != encap.ProtocolTCP || !p.HasPorts() || isMarked(p.TCP()) {
			continue
		}
		ps.dispatch(g, &p)
	}
}

func (ps *Ports) dispatch(g *gate, syn *flowtrack.Parsed) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	to := netip.AddrPortFrom(syn.Dst(), syn.TCP().DstPort())
	for p := range ps.open {
		for _, l := range p.listeners {
			if l.addr == to && ps.gate == g {
				l.hold(g, syn)
			}
		}
	}
}

func openGate(ns Namespace) (*gate, error) {
	ctx, cancel := context.WithTimeout(context.Background(), gateTimeout)
	defer cancel()
	fd, err := ns.RawSocket(ctx, unix.AF_PACKET)
	if err != nil {
		return nil, fmt.Errorf("packet socket: %w", err)
	}
	g := &gate{capture: os.NewFile(uintptr(fd), "packet socket"), send: make(map[int]*os.File)}
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		fd, sendErr := ns.RawSocket(ctx, family)
		if sendErr == nil {
			g.send[family] = os.NewFile(uintptr(fd), "raw socket")
		} else if family == unix.AF_INET { // a kernel may lack IPv6, and then has no listener at ::1 either
			err = fmt.Errorf("raw socket: %w", sendErr)
		}
	}
	if err = errors.Join(err, attachFilter(g.capture, captureSYNs), g.listenFor(unix.ETH_P_ALL)); err != nil {
		g.close()
		return nil, err
	}
	return g, nil
}

// listenFor binds the packet socket to an EtherType.
func (g *gate) listenFor(protocol uint16) error {
	inNetworkOrder := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, protocol))
	return control(g.capture, func(fd int) error {
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: inNetworkOrder, Ifindex: loopbackIndex})
	})
}

// close leaves the packet socket idle and empty for the next gate.
func (g *gate) close() {
	_ = g.listenFor(idleProtocol) // it fails only if the namespace has ended
	_ = control(g.capture, func(fd int) (err error) {
		for err == nil {
			_, _, err = unix.Recvfrom(fd, nil, unix.MSG_DONTWAIT)
		}
		return nil
	})
	g.capture.Close()
	for _, socket := range g.send {
		socket.Close()
	}
}

// inject sends an IP packet inside the namespace. If that fails, the client repeats its SYN.
func (g *gate) inject(packet []byte, to netip.Addr) {
	family, addr := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: to.As16()})
	if to.Is4() {
		family, addr = unix.AF_INET, &unix.SockaddrInet4{Addr: to.As4()}
	}
	if socket := g.send[family]; socket != nil {
		_ = control(socket, func(fd int) error { return unix.Sendto(fd, packet, 0, addr) })
	}
}

func isMarked(syn encap.TCP) bool { return binary.BigEndian.Uint16(syn[tcpUrgentAt:]) == synMark }

// mark lets a SYN pass [dropSYNs]. It also completes the checksum, which the loopback device leaves out.
func mark(syn *flowtrack.Parsed) {
	tcp := syn.TCP()
	binary.BigEndian.PutUint16(tcp[tcpUrgentAt:], synMark)
	tcp.SetChecksum(0)
	tcp.SetChecksum(encap.Checksum(tcp, syn.PseudoSum(len(tcp))))
}
