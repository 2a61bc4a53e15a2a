package sessions

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// maxRemembered limits the notices that a program remembers so as not to repeat them.
const maxRemembered = 256

// A Program is a program of this machine that serves some ports on a network. Its other ports are closed. If the program
// replaces a service, the service's tasks keep those ports.
type Program struct {
	notices
	targets  map[networkPort]localAddr // nil: it is a command
	command  *command
	replaces bool

	mu      sync.Mutex
	refused map[networkPort]string // for each port whose last client was refused: the notice that the user got
}

// A networkPort is a port that clients on the network ask for.
type networkPort struct {
	protocol string
	number   uint16
}

func (p networkPort) String() string { return strconv.Itoa(int(p.number)) + "/" + p.protocol }

// parsePorts returns the TCP and UDP ports among texts such as "80/tcp".
func parsePorts(texts []string) (ports []networkPort) {
	for _, text := range texts {
		number, protocol, _ := strings.Cut(text, "/")
		port, err := strconv.ParseUint(number, 10, 16)
		knownProtocol := protocol == "tcp" || protocol == "udp"
		if err == nil && knownProtocol {
			ports = append(ports, networkPort{protocol, uint16(port)})
		}
	}
	return ports
}

func newProgram(replaces bool) *Program {
	return &Program{notices: make(notices, maxNotices), replaces: replaces, refused: make(map[networkPort]string)}
}

// errNotServed refuses a port without a notice: the user already knows that the port does not lead to the program.
var errNotServed = errors.New("the program does not serve the port")

// Dial connects to the program for a client that has asked for port. protocol is "tcp" or "udp". The
// error wraps [syscall.ECONNREFUSED], and its cause becomes a notice.
func (p *Program) Dial(ctx context.Context, protocol string, port uint16) (net.Conn, error) {
	asked := networkPort{protocol, port}
	conn, err := p.dial(ctx, asked)
	switch {
	case err == nil:
		p.setRefused(asked, "")
		return conn, nil
	case errors.Is(err, errNotServed):
	case p.replaces:
		p.setRefused(asked, fmt.Sprintf("port %s stays with the tasks for now: %v", asked, err))
	default:
		p.Notify(fmt.Sprintf("a client of port %s was refused: %v", asked, err))
	}
	return nil, fmt.Errorf("%w: %w", syscall.ECONNREFUSED, err)
}

func (p *Program) dial(ctx context.Context, port networkPort) (net.Conn, error) {
	t, ok := p.targets[port]
	switch {
	case p.command != nil:
		return p.command.dial(ctx, port)
	case ok:
		return t.dial(ctx, port.protocol)
	case p.replaces:
		return nil, errNotServed
	}
	return nil, fmt.Errorf("only %s is open", strings.Join(p.portNames(), ", "))
}

// setRefused tells the user that a port's clients now go to the service's tasks. An empty notice means that the clients
// reach the program again.
func (p *Program) setRefused(port networkPort, notice string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.refused[port] == notice:
	case notice == "":
		delete(p.refused, port)
		p.Notify(fmt.Sprintf("port %s leads to this machine now", port))
	default:
		if len(p.refused) >= maxRemembered {
			clear(p.refused)
		}
		p.refused[port] = notice
		p.Notify(notice)
	}
}

// Target returns the address that serves a port of an exposed program now. It does not block.
func (p *Program) Target(protocol string, port uint16) (to netip.AddrPort, ok bool) {
	t, ok := p.targets[networkPort{protocol, port}]
	return t.bound(protocol), ok
}

// Ports returns the ports that Dial may accept. tcp is nil if Dial may accept any TCP port. changed gets a value when the
// ports have changed.
func (p *Program) Ports() (tcp, udp []uint16, changed <-chan struct{}) {
	if p.command != nil {
		return nil, p.command.udpPorts(), p.command.changed
	}
	tcp, udp = []uint16{}, []uint16{}
	for port := range p.targets {
		if port.protocol == "udp" {
			udp = append(udp, port.number)
		} else {
			tcp = append(tcp, port.number)
		}
	}
	return tcp, udp, nil
}

// portNames returns the ports that the user or the service has named.
func (p *Program) portNames() []string {
	if p.command != nil {
		return sortedTexts(slices.Values(p.command.declared))
	}
	return sortedTexts(maps.Keys(p.targets))
}

// sortedTexts returns the values sorted, and without duplicates.
func sortedTexts[T fmt.Stringer](values iter.Seq[T]) (texts []string) {
	for v := range values {
		texts = append(texts, v.String())
	}
	slices.Sort(texts)
	return slices.Compact(texts)
}
