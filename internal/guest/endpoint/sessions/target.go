package sessions

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A target is the destination of a forward. It is pinned to the network on which its name or address is
// first found: when staging's database is removed, the forward must not move on to production's.
type target struct {
	all    dialer // for all networks of the forward
	addr   string // NAME:PORT
	notify func(text string)

	mu     sync.Mutex
	pinned *dialer // nil: not found yet
}

// open looks the target up for the first time. It returns the names of the networks that the target can
// be on, and whether it is an address outside of them.
func (t *target) open(ctx context.Context, networks []string) (on []string, outside bool) {
	found, err := t.pin(ctx)
	if found.Network != nil {
		return []string{found.Network.Name}, false
	}
	if err != nil {
		t.notify(fmt.Sprintf("warning: %s: %v: connections fail until that changes", t.addr, err))
	}
	return networks, err == nil
}

// pin looks the target up, and pins it if that succeeds or finds a service without tasks.
func (t *target) pin(ctx context.Context) (endpoint.Target, error) {
	name, _, _ := splitTarget(t.addr) // checkForward has checked it
	found, err := t.all.endpoint.Locate(ctx, name)
	if err != nil && found.Network == nil {
		return found, err
	}
	e := *t.all.endpoint
	if found.Network != nil {
		e.Networks, e.Egress = oneNetwork{e.Networks, found.Network.Name}, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pinned == nil {
		t.pinned = &dialer{&e}
	}
	return found, nil
}

func (t *target) dialer() *dialer {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pinned
}

// dial connects to the target. protocol is "tcp" or "udp".
func (t *target) dial(ctx context.Context, protocol string) (net.Conn, error) {
	if t.dialer() == nil {
		found, err := t.pin(ctx)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", t.addr, err)
		}
		if found.Network != nil {
			t.notify(fmt.Sprintf("%s is on network %s now.", t.addr, found.Network.Name))
		}
	}
	return t.dialer().DialContext(ctx, protocol, t.addr)
}

// oneNetwork selects one network by its name, so that the choice survives `stack rm` and `stack deploy`.
type oneNetwork struct {
	endpoint.Networks
	name string
}

// IsDefault implements [endpoint.Networks].
func (oneNetwork) IsDefault() bool { return false }

// Snapshots implements [endpoint.Networks].
func (n oneNetwork) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	all, err := n.Networks.Snapshots(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(snap *directory.Snapshot) bool { return snap.Name == n.name })
	if i < 0 {
		return nil, fmt.Errorf("%w: network %s was removed", neterr.ErrUnavailable, n.name)
	}
	return all[i : i+1], nil
}
