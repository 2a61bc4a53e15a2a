package endpoint_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/userstack"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	mtu = 1400
	// patience is far longer than necessary, because a busy machine may not run a process for seconds.
	patience = 30 * time.Second
)

// A world is networks inside the process: a store of snapshots, and a wire between their ports. It
// implements [endpoint.Link].
type world struct {
	t     *testing.T
	store *directory.Store

	rule   string       // that its ports give as the reason for each refusal
	frames atomic.Int64 // sent so far

	mu       sync.Mutex
	networks map[string]*network // by ID, which is also the name
	ports    map[netip.Addr]*port
	vips     map[netip.Addr]bool
}

type network struct {
	base      directory.Snapshot
	endpoints *directory.Builder
	last      netip.Addr // that was handed out
}

// newWorld returns networks with the subnets 10.0.1.0/24, 10.0.2.0/24 and so on.
func newWorld(t *testing.T, names ...string) *world {
	w := &world{
		t: t, store: directory.NewStore(),
		networks: make(map[string]*network), ports: make(map[netip.Addr]*port), vips: make(map[netip.Addr]bool),
	}
	for i, name := range names {
		first := netip.AddrFrom4([4]byte{10, 0, byte(i + 1), 0})
		w.networks[name] = &network{endpoints: directory.NewBuilder(0), last: first, base: directory.Snapshot{
			ID: name, Name: name, VNI: 1, MTU: mtu, Subnets: []directory.Subnet{{Prefix: netip.PrefixFrom(first, 24)}},
		}}
		w.change(name, func(*network) {})
	}
	return w
}

// change changes a network and publishes it.
func (w *world) change(id string, change func(*network)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.networks[id]
	change(n)
	n.base.Version++
	snap := n.base
	n.endpoints.Fill(&snap)
	w.store.Publish(&snap)
}

func (w *world) newAddr(id string) netip.Addr {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.networks[id]
	n.last = n.last.Next()
	return n.last
}

func (w *world) Store() *directory.Store { return w.store }
func (w *world) Connected() bool         { return true }
func (w *world) Err() error              { return nil }

func (w *world) IsVIP(_ string, addr netip.Addr) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.vips[addr]
}

func (w *world) Networks(_ context.Context, terms []string) (list []*directory.Snapshot, err error) {
	if len(terms) == 0 {
		return w.store.Networks(), nil
	}
	for _, term := range terms {
		snap := w.store.Load(term)
		if snap == nil {
			return nil, fmt.Errorf("network %s not found", term)
		}
		list = append(list, snap)
	}
	return list, nil
}

// stacks returns one more machine on the networks.
func (w *world) stacks() *endpoint.Stacks {
	s := endpoint.NewStacks(w, func(_ context.Context, id string) (*port, error) { return w.attach(id), nil }, nil)
	w.t.Cleanup(s.Close)
	return s
}

// endpointOf returns an endpoint without egress.
func endpointOf(s *endpoint.Stacks, networks ...string) *endpoint.Endpoint {
	return &endpoint.Endpoint{Networks: s.Select(networks), Names: s.Names(), DialTimeout: patience}
}

// A port implements [endpoint.Port]. It delivers frames from a goroutine of its own.
type port struct {
	w       *world
	network string
	addr    netip.Addr
	queue   chan []byte
	done    chan struct{}
	ending  sync.Once
	err     error
	expired atomic.Bool // it ends at its next packet
}

func (w *world) attach(id string) *port {
	p := &port{w: w, network: id, addr: w.newAddr(id), queue: make(chan []byte, 1024), done: make(chan struct{})}
	w.route(p.addr, p)
	w.t.Cleanup(p.Close)
	return p
}

func (w *world) route(addr netip.Addr, p *port) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ports[addr] = p
}

func (w *world) portAt(addr netip.Addr) *port {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ports[addr]
}

func (p *port) NetworkID() string     { return p.network }
func (p *port) Addr() netip.Prefix    { return netip.PrefixFrom(p.addr, 24) }
func (p *port) MTU() int              { return mtu }
func (p *port) Done() <-chan struct{} { return p.done }
func (p *port) Err() error            { return p.err }
func (p *port) Close()                { p.end(net.ErrClosed) }

func (p *port) Explain(context.Context, uint8, netip.AddrPort) string { return p.w.rule }

func (p *port) end(reason error) {
	p.ending.Do(func() {
		p.w.change(p.network, func(n *network) { n.endpoints.Delete(p.addr) })
		p.err = reason
		close(p.done)
	})
}

func (p *port) Send(frames [][]byte) {
	if p.expired.Load() {
		p.end(errors.New("the lease has expired"))
		return
	}
	for _, frame := range frames {
		p.w.frames.Add(1)
		_, dst := wire.Addrs(frame)
		if to := p.w.portAt(dst); to != nil && to.network == p.network {
			select {
			case to.queue <- slices.Clone(frame):
			default: // as a full queue does
			}
		}
	}
}

func (p *port) SetDeliver(deliver func(frame []byte, packets int)) {
	go func() {
		for {
			select {
			case frame := <-p.queue:
				deliver(frame, 1)
			case <-p.done:
				return
			}
		}
	}()
}

func (p *port) Announce(_ context.Context, names ...string) error {
	if slices.Contains(names, "taken") {
		return errTaken
	}
	p.w.change(p.network, func(n *network) {
		n.endpoints.Set(&directory.Endpoint{ID: p.addr.String(), Addr: p.addr, TaskAliases: names})
	})
	return nil
}

var errTaken = errors.New("the name is taken")

// A service has tasks that greet with their names at TCP port 80, and answer with them at UDP port 80.
type service struct {
	w       *world
	network string
	name    string
	aliases []string
	vip     netip.Addr // invalid: dnsrr
	slots   int
}

// service creates a service without tasks.
func (w *world) service(id, name string, withVIP bool, aliases ...string) *service {
	s := &service{w: w, network: id, name: name, aliases: aliases}
	if withVIP {
		s.vip = w.newAddr(id)
	}
	w.change(id, func(n *network) {
		w.vips[s.vip] = withVIP
		names := make(map[string]struct{})
		for _, name := range slices.AppendSeq(append([]string{name}, aliases...), maps.Keys(n.base.ServiceNames)) {
			names[name] = struct{}{}
		}
		n.base.ServiceNames = names
	})
	return s
}

// A task is a task of a service, such as web.1.
type task struct {
	*port
	name     string
	listener net.Listener
	socket   net.PacketConn
}

func (s *service) start() *task {
	s.slots++
	t := &task{port: s.w.attach(s.network), name: fmt.Sprintf("%s.%d", s.name, s.slots)}
	stack := must(userstack.New(userstack.Config{Addr: t.Addr(), MTU: mtu, Send: t.Send}))
	t.SetDeliver(stack.Deliver)
	s.w.t.Cleanup(stack.Close)
	t.listener = must(stack.Listen(80))
	go greet(t.listener, t.name)
	t.socket = must(stack.ListenPacket(80))
	go answer(t.socket, t.name)
	s.w.change(s.network, func(n *network) {
		n.endpoints.Set(&directory.Endpoint{
			ID: t.name, Name: t.name + ".abc", Addr: t.addr, ServiceID: s.name, ServiceName: s.name, Aliases: s.aliases, VIP: s.vip,
		})
	})
	return t
}

// announce changes the task's record.
func (t *task) announce(change func(*directory.Endpoint)) {
	t.w.change(t.network, func(n *network) {
		ep := *n.endpoints.Get(t.addr)
		change(&ep)
		n.endpoints.Set(&ep)
	})
}

// greet sends name to each client, and waits until the client has finished.
func greet(l net.Listener, name string) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			fmt.Fprintln(c, name)
			io.Copy(io.Discard, c)
		}()
	}
}

func answer(c net.PacketConn, name string) {
	for {
		_, from, err := c.ReadFrom(make([]byte, 100))
		if err != nil {
			return
		}
		c.WriteTo([]byte(name+"\n"), from)
	}
}

// ask sends a line, and returns the name of the server.
func ask(c net.Conn) (string, error) {
	c.SetDeadline(time.Now().Add(patience))
	_, writeErr := c.Write([]byte("who?\n"))
	line, err := bufio.NewReader(c).ReadString('\n')
	return strings.TrimSpace(line), cmp.Or(err, writeErr)
}

// askOnce is like ask for the result of a dial, and closes the connection.
func askOnce(c net.Conn, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer c.Close()
	return ask(c)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func second[T any](_ T, err error) error { return err }
