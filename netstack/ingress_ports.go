package netstack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// HostPorts manages the ports of the machine that a node's services need. If the node
// may not bind one, it opens a fallback port, see [directory.StandIns]. A fallback port
// is closed as soon as a service needs its number. The zero value is ready to use; all
// methods are safe for concurrent use.
type HostPorts struct {
	served     servedPorts
	sockets    atomic.Int64 // of all ports
	maxSockets int          // 0: as the limit of open files allows

	mu            sync.Mutex
	wanted        map[portKey]int
	reserved      map[portKey]int       // the part of wanted that is from Reserve
	fallbackPorts map[portKey]*hostPort // by their own port
	listening     sync.Map              // *hostPort, by its listenKey
}

var errTooManyPorts = errors.New("the node has too many published ports open")

// addSockets counts sockets for the node and for its process, and returns the node's sum.
func (t *HostPorts) addSockets(n int) int {
	budget.PortSockets.Add(int64(n))
	return int(t.sockets.Add(int64(n)))
}

// takeSocket counts a socket that is about to be opened. It fails if the ports have reached their limit.
func (t *HostPorts) takeSocket() error {
	files := budget.MaxDescriptors()
	limit := cmp.Or(t.maxSockets, budget.MaxPortSockets(files))
	if t.addSockets(1) <= limit {
		return nil
	}
	t.addSockets(-1)
	return fmt.Errorf("%w: with its limit of %d open files, published ports may use %d sockets: publish fewer ports, or raise that limit (ulimit -Hn)", errTooManyPorts, files, limit)
}

// A listenKey is an open port with the first of its addresses.
type listenKey struct {
	portKey
	addr netip.Addr
}

func (h *hostPort) listenKey() listenKey {
	k := listenKey{portKey: portKey{h.number, h.port.Protocol}}
	if len(h.addrs) > 0 {
		k.addr = h.addrs[0]
	}
	return k
}

// Serves reports whether a port is open that was published on exactly these addresses. There must be at least one.
// It leaves out the ports with [PortForwardConfig.MachineOnly].
func (t *HostPorts) Serves(protocol directory.Protocol, number uint16, addrs []netip.Addr) bool {
	value, _ := t.listening.Load(listenKey{portKey{number, protocol}, addrs[0]})
	h, ok := value.(*hostPort)
	return ok && !h.displaced.Load() && slices.Equal(h.addrs, addrs)
}

// listen opens a port at cfg.number.
func (t *HostPorts) listen(cfg hostPortConfig) (*hostPort, error) {
	cfg.owner = t
	h, err := newHostPort(cfg)
	if err == nil && !cfg.machineOnly {
		t.listening.Store(h.listenKey(), h)
	}
	return h, err
}

// Reserve keeps fallback ports off the published numbers of ports, until release is called. It opens nothing.
func (t *HostPorts) Reserve(ports []directory.Port) (release func()) {
	for _, p := range ports {
		t.want(keyOf(p))
	}
	t.countReserved(ports, 1)
	return func() {
		t.countReserved(ports, -1)
		for _, p := range ports {
			t.unwant(keyOf(p))
		}
	}
}

func (t *HostPorts) countReserved(ports []directory.Port, change int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range ports {
		if t.reserved[keyOf(p)] += change; t.reserved[keyOf(p)] <= 0 {
			delete(t.reserved, keyOf(p))
		}
	}
}

// want reserves a port against fallback ports, and closes a fallback port that uses it. Call
// unwant once for each call.
func (t *HostPorts) want(key portKey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.wanted == nil {
		t.wanted, t.reserved, t.fallbackPorts = make(map[portKey]int), make(map[portKey]int), make(map[portKey]*hostPort)
	}
	t.wanted[key]++
	if h := t.fallbackPorts[key]; h != nil {
		delete(t.fallbackPorts, key)
		h.displaced.Store(true)
		h.close()
		h.wake()
	}
}

func (t *HostPorts) unwant(key portKey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.wanted[key]--
	if t.wanted[key] <= 0 {
		delete(t.wanted, key)
	}
}

// open opens a published port after want: at its own number or, if the node may not
// bind that, at the first free fallback port. If current is set, which is the port's present
// listener, open tries only better numbers, and returns nil if none is free.
func (t *HostPorts) open(cfg hostPortConfig, current *hostPort) (*hostPort, error) {
	if current != nil && current.number == cfg.port.Published {
		return nil, nil
	}
	cfg.number = cfg.port.Published
	h, err := t.listen(cfg)
	if err == nil || !errors.Is(err, fs.ErrPermission) {
		return h, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, number := range directory.StandIns(cfg.port.Published) {
		if current != nil && current.number == number {
			return nil, nil
		}
		key := portKey{number, cfg.port.Protocol}
		if t.wanted[key] > 0 || t.fallbackPorts[key] != nil {
			continue
		}
		cfg.number = number
		if h, fallbackPortErr := t.listen(cfg); fallbackPortErr == nil {
			t.fallbackPorts[key] = h
			return h, nil
		}
	}
	return nil, err
}

// close closes a port that open returned. Its connections continue.
func (t *HostPorts) close(h *hostPort) {
	t.listening.CompareAndDelete(h.listenKey(), h)
	h.close()
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.fallbackPorts, func(_ portKey, s *hostPort) bool { return s == h })
}

// retryPorts calls retry every portRetryInterval and when woke receives, until ctx ends.
func retryPorts(ctx context.Context, woke <-chan struct{}, retry func()) {
	tick := wakeup.NewAlignedTicker(portRetryInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-woke:
		}
		retry()
	}
}
