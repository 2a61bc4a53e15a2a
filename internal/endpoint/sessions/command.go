package sessions

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/netutil/listeners"
	"github.com/ovnd/ovnd/internal/syncs"
)

const (
	// The times between two looks at a command's sockets, besides those for clients. Outside of a
	// sandbox a look covers all processes, and only UDP depends on it.
	sandboxInterval = 250 * time.Millisecond
	machineInterval = time.Second
	// firstEphemeralPort is the lowest port that Linux, macOS or Windows chooses for a client.
	firstEphemeralPort = 32768
)

// A Sandbox is the network namespace of a command.
type Sandbox struct {
	// Listeners returns its sockets; none before the command runs.
	Listeners func() ([]listeners.Socket, error)
	Dial      DialFunc
	Ended     <-chan struct{}
}

// A command is the program of `run --replace`. It serves the service's ports on whichever address it
// listens, and other ports if it listens on all addresses: a debugger on localhost stays private. The
// sockets of other programs are out of reach.
type command struct {
	service  string
	declared []networkPort
	list     func() ([]listeners.Socket, error)
	connect  DialFunc
	changed  chan struct{} // signaled when udp has changed

	listing  sync.Mutex // held during a call of list
	listedAt time.Time  // when the last one began
	sockets  []listeners.Socket
	listErr  error

	mu  sync.Mutex
	udp []uint16 // the ports that it serves; at most maxExposedPorts
}

// current returns the sockets as they are now. Callers that wait together share one listing.
func (c *command) current() ([]listeners.Socket, error) {
	asked := time.Now()
	c.listing.Lock()
	defer c.listing.Unlock()
	if !c.listedAt.After(asked) {
		c.listedAt = time.Now()
		c.sockets, c.listErr = c.list()
	}
	return c.sockets, c.listErr
}

// serves reports whether clients of the network may reach a socket.
func (c *command) serves(s listeners.Socket) bool {
	isClient := s.Protocol == "udp" && s.Addr.Port() >= firstEphemeralPort
	return s.Own && (slices.Contains(c.declared, networkPort{s.Protocol, s.Addr.Port()}) || !s.Addr.Addr().IsLoopback() && !isClient)
}

// dial connects a client of the network.
func (c *command) dial(ctx context.Context, port networkPort) (net.Conn, error) {
	sockets, err := c.current()
	if err != nil {
		return nil, fmt.Errorf("list the command's sockets: %w", err)
	}
	sockets = listeners.At(sockets, port.protocol, port.number)
	isOwn := func(s listeners.Socket) bool { return s.Own }
	switch {
	case slices.ContainsFunc(sockets, c.serves):
		return c.dialOwn(ctx, sockets)
	case slices.ContainsFunc(sockets, isOwn):
		return nil, fmt.Errorf("the service does not declare it, and the command listens on localhost only: to take it, give --replace %s:%s", c.service, port)
	case !slices.Contains(c.declared, port):
		return nil, errNotServed
	case len(sockets) > 0:
		return nil, fmt.Errorf(`another program than the command listens on it: for that one use "ovnd expose --replace %s:%s %d"`, c.service, port, port.number)
	}
	return nil, errors.New("the command does not listen on it")
}

// dialOwn connects to one of the command's sockets among those of one port.
func (c *command) dialOwn(ctx context.Context, sockets []listeners.Socket) (net.Conn, error) {
	var addrs []netip.AddrPort
	for _, a := range listeners.OwnAddrs(sockets) {
		addrs = append(addrs, netip.AddrPortFrom(a, sockets[0].Addr.Port()))
	}
	if len(addrs) == 0 {
		return nil, errors.New("the command does not have this port of localhost to itself: stop the other program that listens on it")
	}
	return dialAny(ctx, c.connect, sockets[0].Protocol, addrs)
}

// watch calls seen with the sockets at intervals, until ctx ends.
func (c *command) watch(ctx context.Context, interval time.Duration, seen func([]listeners.Socket)) {
	for backoff.Sleep(ctx, interval) {
		if sockets, err := c.current(); err == nil { // the next client reports an error
			c.updateUDP(sockets)
			seen(sockets)
		}
	}
}

// updateUDP records the UDP ports. The manager has to know them, because no dial tells it that one is closed.
func (c *command) updateUDP(sockets []listeners.Socket) {
	var ports []uint16
	for _, s := range sockets {
		if s.Protocol == "udp" && c.serves(s) {
			ports = append(ports, s.Addr.Port())
		}
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	ports = ports[:min(len(ports), maxExposedPorts)]
	c.mu.Lock()
	defer c.mu.Unlock()
	if !slices.Equal(ports, c.udp) {
		c.udp = ports
		syncs.Signal(c.changed)
	}
}

func (c *command) udpPorts() []uint16 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]uint16{}, c.udp...)
}
