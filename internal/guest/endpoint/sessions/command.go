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
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// The intervals at which a command's sockets are listed, in addition to the listings for clients. Outside a sandbox a
	// listing scans all processes, and only UDP depends on the periodic listing.
	sandboxInterval = 250 * time.Millisecond
	machineInterval = time.Second
	// listPatience is how long a client waits for a new listing: load balancers give up after 1.5 s. After that the client
	// uses the previous listing, if it is younger than maxListAge.
	listPatience = 500 * time.Millisecond
	maxListAge   = 5 * time.Second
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

// A command is the program of `run --replace`. It serves the service's ports, on whichever address it listens. It serves
// another port only if it listens there beyond loopback, so a debugger on localhost stays private. Clients never reach the
// sockets of other programs.
type command struct {
	service  string
	declared []networkPort
	list     func() ([]listeners.Socket, error)
	connect  DialFunc
	changed  chan struct{} // signaled when udp has changed

	listing sync.Mutex // held during a call of list

	mu   sync.Mutex
	last listing
	udp  []uint16 // the ports that it serves; at most maxExposedPorts
}

// A listing is the result of one look at the sockets.
type listing struct {
	began   time.Time
	sockets []listeners.Socket
	err     error
}

func (c *command) lastListing() listing {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.last
}

// current returns the sockets as they are now. Callers that wait together share one listing.
func (c *command) current() listing {
	asked := time.Now()
	c.listing.Lock()
	defer c.listing.Unlock()
	if l := c.lastListing(); l.began.After(asked) {
		return l
	}
	l := listing{began: time.Now()}
	l.sockets, l.err = c.list()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = l
	return l
}

// socketsAt returns the sockets of a port. It uses the previous listing if a new one would keep the client waiting too long.
func (c *command) socketsAt(port networkPort) ([]listeners.Socket, error) {
	fresh := make(chan listing, 1)
	go func() { fresh <- c.current() }()
	var l listing
	select {
	case l = <-fresh:
	case <-time.After(listPatience):
		l = c.lastListing()
		if l.began.IsZero() {
			l = <-fresh
		} else if time.Since(l.began) > maxListAge {
			l.err = errors.New("listing them takes too long")
		}
	}
	if l.err != nil {
		return nil, fmt.Errorf("list the command's sockets: %w", l.err)
	}
	return listeners.At(l.sockets, port.protocol, port.number), nil
}

// serves reports whether clients of the network may reach a socket.
func (c *command) serves(s listeners.Socket) bool {
	isClient := s.Protocol == "udp" && s.Addr.Port() >= firstEphemeralPort
	declared := slices.Contains(c.declared, networkPort{s.Protocol, s.Addr.Port()})
	isServer := !s.Addr.Addr().IsLoopback() && !isClient
	serves := declared || isServer
	return s.Own && serves
}

// dial connects a client of the network.
func (c *command) dial(ctx context.Context, port networkPort) (net.Conn, error) {
	sockets, err := c.socketsAt(port)
	if err != nil {
		return nil, err
	}
	isOwn := func(s listeners.Socket) bool { return s.Own }
	switch {
	case slices.ContainsFunc(sockets, c.serves):
		return c.dialOwn(ctx, sockets)
	case slices.ContainsFunc(sockets, isOwn):
		return nil, fmt.Errorf("the service does not declare the port, and the command listens on localhost only: to take the port over, give --replace %s:%s", c.service, port)
	case !slices.Contains(c.declared, port):
		return nil, errNotServed
	case len(sockets) > 0:
		return nil, fmt.Errorf(`another program, not the command, listens on it: to reach that program, use "ovnd expose --replace %s:%s %d"`, c.service, port, port.number)
	}
	return nil, errors.New("the command does not listen on it")
}

// dialOwn connects to one of the command's own sockets. All of sockets have the same port.
func (c *command) dialOwn(ctx context.Context, sockets []listeners.Socket) (net.Conn, error) {
	own := listeners.OwnAddrs(sockets)
	addrs := make([]netip.AddrPort, 0, len(own))
	for _, a := range own {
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
		if l := c.current(); l.err == nil { // the next client reports an error
			c.updateUDP(l.sockets)
			seen(l.sockets)
		}
	}
}

// updateUDP records the UDP ports. The manager needs the list, because a UDP dial does not show that a port is closed.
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
		wakeup.Signal(c.changed)
	}
}

func (c *command) udpPorts() []uint16 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]uint16{}, c.udp...)
}
