package sessions

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/api/types"
)

// A Program is a program of this machine that serves some ports on a network. All other ports are closed.
type Program struct {
	notices
	targets map[networkPort]netip.AddrPort
}

// A networkPort is a port that clients on the network ask for.
type networkPort struct {
	protocol string
	number   uint16
}

func (p networkPort) String() string { return strconv.Itoa(int(p.number)) + "/" + p.protocol }

// exposedProgram checks a request and returns its program.
func exposedProgram(req types.ExposeRequest) (*Program, error) {
	protocol := cmp.Or(req.Protocol, "tcp")
	switch {
	case protocol != "tcp" && protocol != "udp":
		return nil, invalid("invalid protocol %q: tcp and udp can be exposed", req.Protocol)
	case req.Port == 0 || req.Target.Port() == 0 || !req.Target.IsValid():
		return nil, invalid("want a port on the network, and an address and port of this machine")
	case len(req.Networks) > 1:
		return nil, invalid("a program is exposed on one network: give --network once")
	}
	targets := map[networkPort]netip.AddrPort{{protocol, req.Port}: req.Target}
	return &Program{notices: make(notices, maxNotices), targets: targets}, nil
}

// loopbackProgram returns the program that listens on 127.0.0.1 at a service's declared ports, such as
// "80/tcp". The machine's other ports stay out of the network's reach.
func loopbackProgram(service string, ports []string) (*Program, error) {
	p := &Program{notices: make(notices, maxNotices), targets: make(map[networkPort]netip.AddrPort)}
	for _, text := range ports {
		number, protocol, _ := strings.Cut(text, "/")
		port, err := strconv.ParseUint(number, 10, 16)
		if err == nil && (protocol == "tcp" || protocol == "udp") {
			p.targets[networkPort{protocol, uint16(port)}] = netip.AddrPortFrom(loopback, uint16(port))
		}
	}
	if len(p.targets) == 0 {
		return nil, invalid("service %s declares no port, and ovnd does not open all ports of this machine to it: "+
			"name the port with \"ovnd expose --replace %[1]s:PORT LOCAL_PORT\"", service)
	}
	return p, nil
}

// Target returns the address that serves a port on the network. protocol is "tcp" or "udp".
func (p *Program) Target(protocol string, port uint16) (to netip.AddrPort, ok bool) {
	to, ok = p.targets[networkPort{protocol, port}]
	return to, ok
}

// Dial connects to the program for a client that has asked for port. It reports failures as notices.
func (p *Program) Dial(ctx context.Context, protocol string, port uint16) (net.Conn, error) {
	to, ok := p.Target(protocol, port)
	if !ok {
		p.Notify(fmt.Sprintf("a client was refused: it asked for port %s, and only %s is open", networkPort{protocol, port}, p.ports()))
		return nil, syscall.ECONNREFUSED
	}
	conn, err := new(net.Dialer).DialContext(ctx, protocol, to.String())
	if err != nil {
		p.Notify(fmt.Sprintf("a client was refused: %v: does the program listen on %s?", err, to))
	}
	return conn, err
}

func (p *Program) ports() string { return list(maps.Keys(p.targets)) }

// list returns the values sorted, without duplicates, and separated by commas.
func list[T fmt.Stringer](values iter.Seq[T]) string {
	var texts []string
	for v := range values {
		texts = append(texts, v.String())
	}
	slices.Sort(texts)
	return strings.Join(slices.Compact(texts), ", ")
}
