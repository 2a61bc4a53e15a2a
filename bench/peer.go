package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// A Peer is the second machine of a run over a real link.
type Peer struct {
	Name string // for messages
	// Command returns the command that runs this program there with arguments, as ssh does.
	Command func(args ...string) (*exec.Cmd, error)
	Addr    netip.Addr // to which traffic goes
	Port    uint16     // the first of the run's ports, on both machines; 0: 5201
}

// Defaults of a run with a [Peer].
var (
	DefaultPeerTests     = []string{TestTCP, TestTCPMany, TestUDP, testRR, TestRTT}
	DefaultPeerBaselines = []string{Veth, WireGuard}
)

const (
	// loginTimeout limits the wait for the peer's agent.
	loginTimeout = time.Minute
	// leastMTU is the smallest MTU of a real link that is measured: that of IPv6.
	leastMTU = 1280
)

// tunnels are the subjects that run between two machines, beside the bare link. Each has a UDP port after those of the sink.
var tunnels = []string{WireGuard, Ovnd, OvndChaCha, OvndAES}

// A realLink is what a run knows about two machines. Index 0 is this one.
type realLink struct {
	sites    [2]*site
	machines [2]description
	own      [2]netip.Addr // on their interfaces
	port     uint16
	peer     netip.Addr
	seen     map[uint16]netip.AddrPort // this machine's ports, as the peer sees them
	// translated is set if NAT or a firewall keeps the machines from sending to each other's own addresses.
	translated bool
	mtu        int
	capacity   float64 // bits per second to the peer, by TCP in the warm-up; 0: unknown
}

func describeMachine() description {
	number, _, _ := buildinfo.Read()
	return description{report.Version(), number, report.ThisMachine(lab.User()), dataplane.DefaultWorkers()}
}

// isSameProgram reports whether two machines run the same source. A build in a work tree records its commit as
// Version, and "go install" the module's version. Number is the same for both, but ignores uncommitted changes.
func (d *description) isSameProgram(other *description) bool {
	isClean := !strings.HasSuffix(d.Version, "dirty") && !strings.HasSuffix(other.Version, "dirty")
	return d.Version == other.Version || isClean && d.Number == other.Number && !strings.HasSuffix(d.Number, "-dev")
}

func (c *PathConfig) checkPeer() error {
	switch {
	case c.Peer == nil:
		return nil
	case len(c.Lines) > 0, c.Impairment != lab.Impairment{}, c.Parallel > 0, c.IPerf3:
		return errors.New("--peer measures the real link: leave out --line, --rate, --queue, --delay, --loss, --reorder, --parallel and --iperf3")
	case len(c.MTUs) > 1:
		return errors.New("--peer takes one --mtu, the largest to try")
	case c.Peer.Port != 0 && (c.Peer.Port < 1024 || c.Peer.Port > 65000):
		return fmt.Errorf("--peer-port %d: must be 1024 to 65000", c.Peer.Port)
	}
	return nil
}

// connect starts both agents and examines the link. The agents end with ctx, and lost gets the reason if one ends before.
func connect(ctx context.Context, peer *Peer, mtu int, lost func(error)) (*realLink, error) {
	l := &realLink{peer: peer.Addr, port: cmp.Or(peer.Port, sinkPort), seen: make(map[uint16]netip.AddrPort)}
	for i, name := range []string{"this machine", peer.Name} {
		agent, err := startAgent(peer, i == 1)
		if err != nil {
			return nil, err
		}
		agent.name = name
		context.AfterFunc(ctx, agent.end)
		agent.watch(lost)
		l.sites[i] = &site{name: name, agent: agent}
		go l.sites[i].keepAlive(ctx, lost)
		if err := l.sites[i].call(agentRequest{Describe: true}, &l.machines[i]); err != nil {
			return nil, err
		}
	}
	if here, there := &l.machines[0], &l.machines[1]; !here.isSameProgram(there) {
		return nil, fmt.Errorf("%s has ovnd %s, and this machine %s: %s", peer.Name, oneLine(there.Version), here.Version, sameVersion)
	}
	return l, l.survey(mtu)
}

const sameVersion = "install the same version there, in a directory of PATH, ~/.local/bin, ~/bin or ~/go/bin"

func startAgent(peer *Peer, far bool) (*child, error) {
	if !far {
		return startChild(thisMachine{}, childSpec{Agent: &agentSpec{}})
	}
	cmd, err := peer.Command(slices.Concat(ChildArgs, []string{agentArg})...)
	if err != nil {
		return nil, err
	}
	stderr := &tail{}
	cmd.Stderr, cmd.WaitDelay = stderr, time.Second // a master process of ssh may keep the pipe open
	c, err := startCommand(thisMachine{}, cmd, peer.Name, stderr, loginTimeout)
	exit, ended := errors.AsType[*exec.ExitError](err)
	switch {
	case !ended:
		return c, err
	case exit.ExitCode() == 255:
		return nil, fmt.Errorf("%s%s\nssh has to log in there without a prompt: it needs a known host key, and a key or an agent", peer.Name, stderr)
	case exit.ExitCode() == 127:
		return nil, fmt.Errorf("%s has no ovnd: %s", peer.Name, sameVersion)
	case strings.Contains(stderr.String(), "unknown command"):
		return nil, fmt.Errorf("%s has an ovnd that cannot be a peer: %s", peer.Name, sameVersion)
	}
	return nil, err
}

// tunnelPort returns the UDP port of one of tunnels.
func (l *realLink) tunnelPort(subject string) uint16 {
	return l.port + uint16(len(sinkPorts)+slices.Index(tunnels, subject))
}

// detourPort returns the UDP port for a sealed subject's handshakes through NAT. A sink uses its last ports only for TCP.
func (l *realLink) detourPort(subject string) uint16 {
	return l.port + uint16(len(sinkPorts)-len(tunnels)+slices.Index(tunnels, subject))
}

// survey finds out whether the ports are open, whether NAT lies between the machines, and the MTU up to largest.
func (l *realLink) survey(largest int) (err error) {
	var ports []uint16
	for port := l.port; port <= l.tunnelPort(tunnels[len(tunnels)-1]); port++ {
		ports = append(ports, port)
	}
	if l.own[0], err = netmon.AddrTowards(netip.AddrPortFrom(l.peer, sinkPort).String()); err != nil {
		return err
	}
	if l.own[0] == l.peer || l.peer.IsLoopback() {
		return fmt.Errorf("%s is this machine: leave out --peer, or name the other one with --peer-addr", l.peer)
	}
	spec := listenSpec{UDP: ports, TCP: ports[:len(sinkPorts)]}
	return l.probing(spec, func(p *prober) error {
		wait, err := l.checkPorts(p, spec)
		if err == nil {
			err = l.checkWayBack(wait)
		}
		if err != nil {
			return err
		}
		return l.findMTU(p, largest, wait)
	})
}

// probing calls examine while both machines answer probes.
func (l *realLink) probing(spec listenSpec, examine func(*prober) error) error {
	spec.Token, spec.IPv6 = rand.Text(), l.peer.Is6()
	here := spec
	here.TCP = nil
	p, err := listenForProbes(here)
	if err != nil {
		return err
	}
	defer p.close()
	if _, err := l.sites[1].send(agentRequest{Listen: &spec}); err != nil {
		return err
	}
	err = examine(p)
	_, closing := l.sites[1].send(agentRequest{Listen: &listenSpec{}})
	return cmp.Or(err, closing)
}

// punch renews NAT's mappings for a subject's tunnel, which may have expired while others were built.
func (l *realLink) punch(subject string) error {
	if !l.translated || subject == Veth {
		return nil
	}
	ports := []uint16{l.tunnelPort(subject)}
	if subject != WireGuard {
		ports = append(ports, l.detourPort(subject))
	}
	return l.probing(listenSpec{UDP: ports}, func(p *prober) error {
		for _, port := range ports {
			l.seen[port] = cmp.Or(p.probe(probeSpec{port, netip.AddrPortFrom(l.peer, port), leastProbe, probePatience}), l.seen[port])
		}
		return nil
	})
}

// checkPorts tries each of the peer's ports, and returns how long to wait for an answer on this link.
func (l *realLink) checkPorts(p *prober, spec listenSpec) (wait time.Duration, err error) {
	closed := func(protocol string, port uint16) error {
		return fmt.Errorf("%s port %d of %s does not answer: open TCP %d-%d and UDP %[4]d-%[6]d in its firewall, or choose others with --peer-port, or another address with --peer-addr",
			protocol, port, l.peer, l.port, slices.Max(spec.TCP), slices.Max(spec.UDP))
	}
	for _, port := range spec.TCP {
		conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(l.peer, port).String(), probeTries*probePatience)
		if err != nil {
			return 0, closed("TCP", port)
		}
		conn.Close()
	}
	wait = probePatience
	for _, port := range spec.UDP {
		began := time.Now()
		if l.seen[port] = p.probe(probeSpec{port, netip.AddrPortFrom(l.peer, port), leastProbe, probePatience}); !l.seen[port].IsValid() {
			return 0, closed("UDP", port)
		}
		wait = min(wait, 2*time.Since(began)+100*time.Millisecond)
	}
	return wait, nil
}

// checkWayBack sets translated. The peer's probes come from another port than the one that this machine has sent to, as those of VXLAN do.
func (l *realLink) checkWayBack(wait time.Duration) error {
	here := l.seen[l.port].Addr()
	if err := l.sites[1].call(agentRequest{Reached: true}, &l.own[1]); err != nil {
		return err
	}
	l.translated = l.own != [2]netip.Addr{here, l.peer}
	for _, subject := range tunnels {
		if l.translated {
			break
		}
		var seen netip.AddrPort
		probe := probeSpec{l.port, netip.AddrPortFrom(here, l.tunnelPort(subject)), leastProbe, wait}
		if err := l.sites[1].call(agentRequest{Probe: &probe}, &seen); err != nil {
			return err
		}
		l.translated = !seen.IsValid()
	}
	return nil
}

// findMTU searches for the largest packet that passes in both directions.
func (l *realLink) findMTU(p *prober, largest int, wait time.Duration) error {
	headers := 28
	if l.peer.Is6() {
		headers = 48
	}
	passes := func(mtu int) bool {
		return p.probe(probeSpec{l.port, netip.AddrPortFrom(l.peer, l.port), mtu - headers, wait}).IsValid()
	}
	if l.mtu = largest; passes(largest) {
		return nil
	}
	if l.mtu = leastMTU; !passes(leastMTU) {
		return fmt.Errorf("packets of %d bytes do not reach %s and come back: the link's MTU is too small", leastMTU, l.peer)
	}
	for fails := largest; fails-l.mtu > 1; {
		if try := (l.mtu + fails) / 2; passes(try) {
			l.mtu = try
		} else {
			fails = try
		}
	}
	return nil
}

// describe enters the link in a report of a run that has asked for an MTU.
func (l *realLink) describe(r *report.Report, asked int) {
	r.Peer, r.Settings.Link, r.Settings.MTU = &l.machines[1].Machine, "real", l.mtu
	if l.mtu < asked {
		r.Notes = append(r.Notes, fmt.Sprintf("the link's MTU is %d, not %d: the subjects use the link's MTU", l.mtu, asked))
	}
	if l.translated {
		r.Notes = append(r.Notes, "NAT or a firewall lies between the machines: ovnd's subjects use one UDP flow, as nodes behind NAT do")
	}
}

// unfit returns why a subject cannot be measured on the link, or "".
func (l *realLink) unfit(sub subjectSpec) string {
	switch {
	case sub.name == Ovnd && l.translated:
		return "nodes always encrypt through NAT"
	case sub.name == Veth, slices.Contains(tunnels, sub.name):
		return ""
	case sub.kind == report.KindKernel:
		return "it needs root on a real link: leave out --peer to measure it on one machine"
	}
	return "it needs one machine: leave out --peer"
}

// overload returns why the link, which may be nil, cannot be measured at a rate of datagrams, or "".
// They would keep its queue full, and ssh would no longer reach the peer's counters.
func (l *realLink) overload(load datagrams, pps int) string {
	const headers = 42 // Ethernet, IPv4 and UDP
	bits := 0.0
	for _, size := range load.sizes {
		bits += float64(8*(size+headers)) * float64(pps) / float64(len(load.sizes))
	}
	if l == nil || l.capacity == 0 || bits <= l.capacity {
		return ""
	}
	return fmt.Sprintf("the datagrams need %.1f Mbit/s, and TCP got %.1f: lower --udp-rate", bits/mbit, l.capacity/mbit)
}
