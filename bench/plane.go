package bench

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

const (
	sinkPort     = 5201 // the first of sinkPorts
	iperf3Port   = 5301
	benchVNI     = 4242
	benchNetwork = "bench" // ID and name
)

// sinkPorts are the ports on which a sink listens, see [traffic.Sink].
var sinkPorts = []uint16{sinkPort, sinkPort + 1, sinkPort + 2, sinkPort + 3, sinkPort + 4}

// Addresses of the hosts a and b: on the veth pair between them, and inside an
// overlay.
var (
	under4 = [2]netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}
	under6 = [2]netip.Addr{netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8::2")}
	inner  = [2]netip.Addr{netip.MustParseAddr("10.10.0.2"), netip.MustParseAddr("10.10.0.3")}

	innerSubnet = netip.MustParsePrefix("10.10.0.0/16")
)

// A setup holds the settings that all planes of a run share.
type setup struct {
	mtu        int    // underlay MTU in bytes
	link       string // LinkVeth or LinkWire
	line       Line
	seed       uint64 // of the line's losses
	parallel   int    // planes that transfer at the same time; 0: by the line's rate
	ipv6       bool   // underlay address family
	workers    int    // of ovnd's data planes; 0: the default number
	buffer     int    // see PathConfig.SocketBuffer
	congestion string
	verify     bool
	real       *realLink // nil: one machine
}

// isLimited reports whether the link may limit the traffic, and not only the CPUs.
func (s *setup) isLimited() bool { return s.real != nil || s.line.impaired() }

// under returns the underlay addresses of a and b.
func (s *setup) under() [2]netip.Addr {
	if s.ipv6 {
		return under6
	}
	return under4
}

// An end is one side of a plane: the host of a source or a sink.
type end struct {
	host   *lab.Host
	site   *site          // in place of host, on a real link
	addr   netip.AddrPort // of its sink, through the plane; zero if it cannot be reached
	bind   netip.AddrPort // where its sink listens; addr if it is zero
	wrap   []string       // program and arguments that execute the sink; may be nil
	sink   *child         // nil if it cannot be reached
	others []*lab.Host    // hosts of further endpoints on its switch
	tools  []*process     // the plane's own processes on this host; none if the plane is in the kernel
}

// A plane is a path from a source on one host to a sink on another, usually in both
// directions.
type plane struct {
	subject string
	ends    [2]*end
	mtu     int    // inner MTU in bytes
	options string // of a peer, for the report
	noICMP  bool   // ICMP does not pass, or something on the path answers it
	// proxied is set for a program that uses stream sockets: the kernel does not
	// count their system calls and the bytes that they copy.
	proxied  bool
	socks    netip.AddrPort // proxy on the source's host; zero: none
	library  *librarySpec   // the source's network stack; nil: its host's kernel
	noFlows  bool           // its nodes keep no flow log
	offloads []string
	router   *lab.Host     // between the hosts; nil without LinkNAT
	ethernet bool          // its devices are those of containers
	members  []*lab.Host   // at b, that can join a multicast group
	sealed   []*sealedSpec // of nodes behind NAT

	line          *lab.ImpairedLink // nil on a perfect link
	congestionErr error             // why a host does not have the run's congestion control

	capacity float64 // bits per second of the last TCP test; 0: unknown

	remote []*child // at sites, in place of a lab
	lab    *lab.Lab
	setup  *setup
	lost   context.Context // canceled, with the cause, when a process of the plane exits
	lose   context.CancelCauseFunc
	close  func() // set by open
}

// A process is a program whose CPU time counts as the plane's.
type process struct {
	*lab.Process        // nil at a site
	child        *child // nil for other programs
}

// open builds the subject's plane in a lab of its own, so that a subject that
// cannot be built does not affect others. The plane exists until close.
func open(ctx context.Context, s *setup, subject string) (*plane, error) {
	sub, ok := findSubject(subject)
	if !ok {
		return nil, fmt.Errorf("unknown subject %q", subject)
	}
	if s.real != nil {
		return openReal(ctx, s, subject)
	}
	p := &plane{subject: subject, setup: s}
	p.lost, p.lose = context.WithCancelCause(context.Background())
	opened, closing, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- lab.Run(func(l *lab.Lab) error {
			p.lab = l
			if err := p.build(sub); err != nil {
				return err
			}
			close(opened)
			<-closing
			p.expectEnd()
			return nil
		})
	}()
	select {
	case <-opened:
	case err := <-ended:
		return nil, fmt.Errorf("%s: %w", subject, err)
	}
	p.close = func() {
		close(closing)
		<-ended //nolint:errcheck // the plane is closed either way
		p.lose(errors.New("closed"))
	}
	if err := p.warmUp(ctx); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *plane) build(sub subjectSpec) error {
	p.ends = [2]*end{{host: p.lab.Host("a")}, {host: p.lab.Host("b")}}
	if err := sub.build(p); err != nil {
		return err
	}
	if p.setup.line.Name != "" && p.line == nil {
		return errNoLink
	}
	p.alignTCP()
	for _, e := range p.ends {
		if !e.addr.IsValid() {
			continue
		}
		if !e.bind.IsValid() {
			e.bind = e.addr
		}
		var err error
		e.sink, err = startWrapped(e.host, e.wrap, childSpec{Sink: &traffic.SinkSpec{Listen: e.bind, Verify: p.setup.verify}})
		if err != nil {
			return err
		}
		if e.wrap != nil {
			e.tools = append(e.tools, &process{Process: e.sink.Process})
		}
		e.sink.watch(p.lose)
	}
	return nil
}

// expectEnd marks the plane's processes as told to exit.
func (p *plane) expectEnd() {
	for _, e := range p.ends {
		if e.sink != nil {
			e.sink.ending.Store(true)
		}
		for _, t := range e.tools {
			if t.child != nil {
				t.child.ending.Store(true)
			}
		}
	}
}

// warmUp waits until the plane carries packets, so that handshakes and neighbour
// discovery are not measured.
func (p *plane) warmUp(ctx context.Context) error {
	if p.library != nil {
		return nil // each source connects anew, and its window begins when data arrives
	}
	ctx, cancel := context.WithTimeoutCause(ctx, childTimeout, errors.New("no answer"))
	defer cancel()
	defer context.AfterFunc(p.lost, cancel)()
	for ctx.Err() == nil {
		if p.reaches(ctx) {
			return nil
		}
	}
	return fmt.Errorf("%s does not carry packets: %w", p.subject, p.cause(ctx))
}

// reaches reports whether the far end returns a datagram.
func (p *plane) reaches(ctx context.Context) bool {
	source, err := p.startAt(p.ends[0], childSpec{Source: &traffic.Spec{
		To: p.ends[1].addr, EchoInterval: 20 * time.Millisecond, EchoUDP: true,
	}})
	if err != nil {
		return false
	}
	defer source.end()
	for range 50 {
		if sleep(ctx, 20*time.Millisecond) != nil {
			return false
		}
		if c, err := source.counters(); err != nil || c.Answered > 0 {
			return err == nil
		}
	}
	return false
}

// cause returns why ctx or the plane has ended.
func (p *plane) cause(ctx context.Context) error {
	if p.lost.Err() != nil {
		return context.Cause(p.lost)
	}
	return context.Cause(ctx)
}

// tool adds a child to the plane's processes.
func (p *plane) tool(e *end, c *child) {
	e.tools = append(e.tools, &process{Process: c.Process, child: c})
	c.watch(p.lose)
}

// link connects the hosts with a veth pair.
func (p *plane) link() {
	var ends [2]lab.End
	for i, e := range p.ends {
		ends[i] = lab.End{Host: e.host, Name: "eth0", Addrs: []string{under4[i].String() + "/24", under6[i].String() + "/64"}}
	}
	switch p.setup.link {
	case LinkNAT:
		p.addRouter()
	case LinkWire:
		p.wire(ends[0], ends[1])
	default:
		p.lab.Veth(p.setup.mtu, ends[0], ends[1])
	}
	p.alignTCP()
	p.offloads, _ = p.ends[0].host.Offloads("eth0") // for the report only
}

// reach returns spec with the settings that lead to the sink of an end.
func (p *plane) reach(end int, spec traffic.Spec) traffic.Spec {
	spec.To, spec.Congestion, spec.Verify = p.ends[end].addr, p.setup.congestion, p.setup.verify
	if p.socks.IsValid() {
		spec.SOCKS, spec.SOCKSTo = p.socks, p.ends[end].bind.Addr()
	}
	return spec
}

// reachInside sets the addresses of both sinks to those inside the overlay.
func (p *plane) reachInside() {
	for i, e := range p.ends {
		e.addr = netip.AddrPortFrom(inner[i], sinkPort)
	}
}

// address assigns the device ov0 its address inside the overlay and brings it up.
func address(h *lab.Host, addr netip.Addr) {
	h.Addr("ov0", netip.PrefixFrom(addr, innerSubnet.Bits()).String())
	h.Up("ov0")
}

// buildVeth builds the plane that is only the veth pair.
func (p *plane) buildVeth() error {
	p.link()
	p.mtu = p.setup.mtu
	for i, e := range p.ends {
		e.addr = netip.AddrPortFrom(p.setup.under()[i], sinkPort)
	}
	return nil
}

// taps creates a TUN or TAP device with the given address on each of the hosts. The caller
// closes the queues.
func (p *plane) taps(queues int, hosts []*lab.Host, addrs []netip.Addr) (files [][]*os.File, err error) {
	for i, h := range hosts {
		err = h.Do(func() error {
			if p.ethernet || len(p.members) > 0 { // as on any network with multicast
				fs, err := tun.CreateTAP("ov0", encap.EndpointMAC(addrs[i]), p.mtu, queues)
				files = append(files, fs)
				return err
			}
			fs, err := tun.Create("ov0", p.mtu, queues)
			files = append(files, fs)
			return err
		})
		if err != nil {
			return files, err
		}
		address(h, addrs[i])
	}
	return files, nil
}
