package netstack

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A PortForward serves one port of one task at its node, as published in host mode.
type PortForward struct {
	cfg     hostPortConfig
	all     *HostPorts
	woke    chan struct{} // has an element if the port must be opened at another number
	sandbox atomic.Pointer[func() netip.Addr]

	mu      sync.Mutex
	running bool
	open    *hostPort
	closed  []*hostPort // listeners that still have connections
}

// PortForwardConfig describes a [PortForward].
type PortForwardConfig struct {
	Addrs    []netip.Addr // as in [IngressConfig]
	AllAddrs bool         // as in [IngressConfig]
	Port     directory.Port
	Node     string // host name, for errors
	// MachineOnly marks a port that is for the programs of the machine, and not for tasks.
	MachineOnly bool
	// Dial connects to the task. network is "tcp" or "udp".
	Dial func(ctx context.Context, network string) (net.Conn, error)
	// DialFrom replaces Dial if it is set. With [Egress.DialFrom] the task sees the
	// client's address.
	DialFrom func(ctx context.Context, network string, client netip.AddrPort) (net.Conn, error)
	Log      *slog.Logger    // nil: the default one
	Drops    *drops.Counters // counts dropped packets; may be nil
	// ReleaseUDPPort is as in [IngressConfig].
	ReleaseUDPPort func(port uint16) bool
	// HostPorts is as in [IngressConfig].
	HostPorts *HostPorts
	// Flows is the node's flow log, and Task returns the task's name in it. Both may be nil together.
	Flows *flowlog.Log
	Task  func() flowlog.Party
	// Rules decide about clients as for the service with ServiceID. nil lets all in.
	Rules     firewall.PublishedRules
	ServiceID string
	// Backend says whether the task gets a PROXY header. With nil the service's label decides.
	Backend func() clientaddr.Backend
}

// dial connects a client to the task.
func (cfg *PortForwardConfig) dial(ctx context.Context, client outsider) (net.Conn, error) {
	c, err := cfg.DialFrom(ctx, cfg.Port.Protocol.String(), client.addr)
	if err != nil || client.header == nil {
		return c, err
	}
	to := clientaddr.Backend{ServiceID: cfg.ServiceID}
	if cfg.Backend != nil {
		to = cfg.Backend()
	}
	return clientaddr.WriteHeader(c, client.header(to))
}

// NewPortForward opens the port, or a free one if Published is 0. Run serves it. Errors are
// of type [*PortError].
func NewPortForward(cfg PortForwardConfig) (*PortForward, error) {
	at := listenAddrs{addrs: cfg.Addrs, all: cfg.AllAddrs, machineOnly: cfg.MachineOnly}
	if cfg.Port.Published == 0 {
		var err error
		if cfg.Port.Published, err = anyFreePort(at, cfg.Port.Protocol); err != nil {
			return nil, &PortError{Node: cfg.Node, Port: cfg.Port, Err: err}
		}
	}
	if cfg.DialFrom == nil {
		cfg.DialFrom = func(ctx context.Context, network string, _ netip.AddrPort) (net.Conn, error) {
			return cfg.Dial(ctx, network)
		}
	}
	if cfg.HostPorts == nil {
		cfg.HostPorts = new(HostPorts)
	}
	f := &PortForward{all: cfg.HostPorts, woke: make(chan struct{}, 1)}
	f.cfg = hostPortConfig{
		listenAddrs: at, port: cfg.Port, log: cmp.Or(cfg.Log, slog.Default()), drops: cfg.Drops, releaseUDP: cfg.ReleaseUDPPort,
		dial: cfg.dial,
		sandbox: func() (addr netip.Addr) {
			if get := f.sandbox.Load(); get != nil {
				addr = (*get)()
			}
			return addr
		},
		wake: func() {
			wakeup.Signal(f.woke)
		},
		flows: cfg.Flows, server: func() (flowlog.Party, uint16) { return cfg.Task(), cfg.Port.Target },
		rules: cfg.Rules, service: func() (string, uint16) { return cfg.ServiceID, cfg.Port.Target },
	}
	f.all.want(keyOf(cfg.Port))
	var err error
	if f.open, err = f.all.open(f.cfg, nil); err != nil {
		f.all.unwant(keyOf(cfg.Port))
		return nil, &PortError{Node: cfg.Node, Port: cfg.Port, Err: err}
	}
	return f, nil
}

// anyFreePort returns a port that is free now. If another program opens it first, the
// task fails, and the next task gets another port.
func anyFreePort(at listenAddrs, p directory.Protocol) (uint16, error) {
	addr, err := at.first()
	if err != nil {
		return 0, err
	}
	h := &hostPort{owner: new(HostPorts), port: directory.Port{Protocol: p}}
	defer h.close()
	if err := h.listen(addr); err != nil {
		return 0, err
	}
	if p == directory.UDP {
		return h.relays[0].socket.LocalAddr().Port(), nil
	}
	return h.listeners[0].Addr().(*net.TCPAddr).AddrPort().Port(), nil
}

// Port returns the port. If the configuration had Published 0, it contains the chosen
// port.
func (f *PortForward) Port() directory.Port { return f.cfg.port }

// Number returns the open port: Published, or the port that stands in for it because
// the node may not bind it.
func (f *PortForward) Number() uint16 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.running && f.open.displaced.Load() { // Run is about to do that
		f.improveLocked()
	}
	return f.open.number
}

// SetSandbox names the task's address on the network of an [Egress] that has the same HostPorts. What the task sends from
// the target port of UDP then leaves from the published port. addr must not block, and may return the zero Addr.
func (f *PortForward) SetSandbox(addr func() netip.Addr) { f.sandbox.Store(&addr) }

// Run serves until ctx ends. Then it closes the port and resets its connections. Those whose server has closed its
// direction get a minute to deliver their last data.
func (f *PortForward) Run(ctx context.Context) error {
	defer f.Start()()
	<-ctx.Done()
	return nil
}

// Start is Run until stop is called. A UDP port at its own number then needs no goroutine.
func (f *PortForward) Start() (stop func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.running = true
	f.open.start()
	if f.open.number == f.cfg.port.Published {
		return f.shutdown
	}
	ctx, cancel := context.WithCancel(context.Background())
	var retrying sync.WaitGroup
	retrying.Go(func() { retryPorts(ctx, f.woke, f.improve) })
	return func() {
		cancel()
		retrying.Wait()
		f.shutdown()
	}
}

// improve opens the port's own number, or a better fallback port, if that has become
// possible.
func (f *PortForward) improve() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.improveLocked()
}

func (f *PortForward) improveLocked() {
	current := f.open
	if current.displaced.Load() {
		current = nil
	}
	next, err := f.all.open(f.cfg, current)
	if err != nil {
		f.cfg.log.Debug("cannot open a published port at its own number", "port", f.cfg.port.Published, "error", err)
	}
	if next == nil {
		return
	}
	f.cfg.log.Info("published port moved", "port", f.cfg.port.Published, "from", f.open.number, "to", next.number)
	f.all.close(f.open)
	f.closed = append(f.closed, f.open)
	f.open = next
	next.start()
}

func (f *PortForward) shutdown() {
	f.mu.Lock()
	f.running = false
	open, all := f.open, append(f.closed, f.open)
	f.mu.Unlock()
	f.all.close(open)
	f.all.unwant(keyOf(f.cfg.port))
	for _, h := range all {
		h.resetUnfinished()
	}
}
