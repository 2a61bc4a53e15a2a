package bench

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// A probe is a datagram with the run's token, one of these kinds, and padding. An answer has the same size, and the address
// from which its probe came.
const (
	probeQuestion = '?'
	probeAnswer   = '!'
	// leastProbe is the size of a probe that only asks for that address.
	leastProbe = 128
	probeTries = 4
	// probePatience is the wait for each try of a probe that should get an answer.
	probePatience = time.Second
)

// A listenSpec names the ports of a prober.
type listenSpec struct {
	Token string   `json:"token"`
	IPv6  bool     `json:"ipv6,omitempty"`
	UDP   []uint16 `json:"udp,omitempty"`
	TCP   []uint16 `json:"tcp,omitempty"` // they only complete handshakes
}

// A probeSpec describes a probe. Routers must not fragment it.
type probeSpec struct {
	From uint16         `json:"from"`
	To   netip.AddrPort `json:"to"`
	Size int            `json:"size"` // of the UDP payload
	Wait time.Duration  `json:"wait"` // for each of probeTries
}

// A prober sends probes, and answers those of the other machine.
type prober struct {
	token   string
	conns   map[uint16]*net.UDPConn
	closers []io.Closer
	answers chan probeSpec // To is the address that the other end has seen
	reached atomic.Value   // the netip.Addr of this machine at which the last question has arrived
}

func listenForProbes(spec listenSpec) (*prober, error) {
	p := &prober{token: spec.Token, conns: make(map[uint16]*net.UDPConn), answers: make(chan probeSpec, 64)}
	family, level, option, info := "4", unix.SOL_IP, unix.IP_MTU_DISCOVER, unix.IP_PKTINFO
	if spec.IPv6 {
		family, level, option, info = "6", unix.SOL_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_RECVPKTINFO
	}
	fail := func(err error) (*prober, error) {
		p.close()
		return nil, fmt.Errorf("%w: choose other ports with --peer-port", err)
	}
	for _, port := range spec.TCP {
		l, err := net.ListenTCP("tcp"+family, &net.TCPAddr{Port: int(port)})
		if err != nil {
			return fail(err)
		}
		p.closers = append(p.closers, l)
	}
	for _, port := range spec.UDP {
		conn, err := net.ListenUDP("udp"+family, &net.UDPAddr{Port: int(port)})
		if err != nil {
			return fail(err)
		}
		p.conns[port], p.closers = conn, append(p.closers, conn)
		raw, _ := conn.SyscallConn() // it is open
		if cerr := raw.Control(func(fd uintptr) {
			err = errors.Join(unix.SetsockoptInt(int(fd), level, option, unix.IP_PMTUDISC_PROBE), unix.SetsockoptInt(int(fd), level, info, 1))
		}); err != nil || cerr != nil {
			return fail(errors.Join(err, cerr))
		}
		go p.serve(port, conn)
	}
	return p, nil
}

// close does nothing if p is nil.
func (p *prober) close() {
	if p == nil {
		return
	}
	for _, c := range p.closers {
		_ = c.Close() // a socket
	}
}

func (p *prober) datagram(kind byte, text string, size int) []byte {
	b := make([]byte, size)
	copy(b, p.token+string(kind)+text)
	return b
}

// serve runs until conn is closed. It ignores datagrams without the token.
func (p *prober) serve(port uint16, conn *net.UDPConn) {
	b, info := make([]byte, 1<<16), make([]byte, unix.CmsgSpace(unix.SizeofInet6Pktinfo))
	for {
		n, _, _, from, err := conn.ReadMsgUDPAddrPort(b, info)
		if err != nil {
			return
		}
		rest, ours := bytes.CutPrefix(b[:n], []byte(p.token))
		if !ours || n < leastProbe {
			continue
		}
		if rest[0] == probeQuestion {
			own, source := answerFrom(info[unix.CmsgLen(0):], from.Addr().Is4())
			p.reached.Store(own.WithZone(from.Addr().Zone()))
			_, _, _ = conn.WriteMsgUDPAddrPort(p.datagram(probeAnswer, from.String(), n), source, from) // a loss is a result too
			continue
		}
		seen, _ := netip.ParseAddrPort(strings.TrimRight(string(rest[1:]), "\x00")) // an invalid one is no answer
		select {
		case p.answers <- probeSpec{From: port, To: seen, Size: n}:
		default:
		}
	}
}

// answerFrom returns the destination in a datagram's in_pktinfo or in6_pktinfo, and the control message that makes
// it the source of the answer. A machine with several addresses would otherwise answer from its first one.
func answerFrom(info []byte, is4 bool) (netip.Addr, []byte) {
	if is4 {
		addr := [4]byte(info[8:])
		return netip.AddrFrom4(addr), unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: addr})
	}
	addr := [16]byte(info)
	return netip.AddrFrom16(addr), unix.PktInfo6(&unix.Inet6Pktinfo{Addr: addr})
}

// probe returns the address from which the other end has got a probe. It is invalid if no answer comes.
func (p *prober) probe(spec probeSpec) netip.AddrPort {
	seen := p.try(spec)
	// A machine that pauses is silent too. So a short wait is repeated as soon as a small, patient probe is answered.
	if !seen.IsValid() && spec.Wait < probePatience && p.try(probeSpec{spec.From, spec.To, leastProbe, probePatience}).IsValid() {
		return p.try(spec)
	}
	return seen
}

func (p *prober) try(spec probeSpec) netip.AddrPort {
	for range probeTries {
		if _, err := p.conns[spec.From].WriteToUDPAddrPort(p.datagram(probeQuestion, "", spec.Size), spec.To); errors.Is(err, unix.EMSGSIZE) {
			break
		}
		for timeout, waiting := time.After(spec.Wait), true; waiting; {
			select {
			case a := <-p.answers:
				if a.From == spec.From && a.Size == spec.Size {
					return a.To
				}
			case <-timeout:
				waiting = false
			}
		}
	}
	return netip.AddrPort{}
}
