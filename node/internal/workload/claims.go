package workload

import (
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/proxies"
)

// claims are the things on a node that only one live task may have.
type claims struct {
	mu          sync.Mutex
	bridgeAddrs map[netip.Addr]bool // on the gateway bridge
	localPorts  map[uint16]bool     // of the machine, for tasks without TUN
	// ownDevice is set if a sidecar has devices in the node's own namespace. A second device
	// on the same network would not work, because answers would leave through the first.
	ownDevice bool
}

func newClaims() *claims {
	return &claims{bridgeAddrs: make(map[netip.Addr]bool), localPorts: make(map[uint16]bool)}
}

// takeBridge returns an interface on the gateway bridge with a free address.
func (c *claims) takeBridge(m *overlay.Membership, device string) (sandbox.Interface, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	in, err := m.BridgeInterface(device, c.bridgeAddrs)
	if err == nil {
		c.bridgeAddrs[in.Addrs[0].Addr()] = true
	}
	return in, err
}

// takeLocalPorts maps a task's ports to free ports of the machine, all or none. TCP and UDP
// ports of the same number are mapped to the same number.
func (c *claims) takeLocalPorts(targets []directory.Port) (list localPorts, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	byTarget := make(map[uint16]uint16)
	for _, p := range targets {
		if byTarget[p.Target] == 0 {
			if byTarget[p.Target], err = proxies.FreeLocalPort(c.localPorts); err != nil {
				for _, taken := range list {
					delete(c.localPorts, taken.Local)
				}
				return nil, err
			}
			c.localPorts[byTarget[p.Target]] = true
		}
		list = append(list, localPort{p.Protocol, p.Target, byTarget[p.Target]})
	}
	return list, nil
}

// takeOwnDevice reports whether the caller may have devices in the node's own namespace.
func (c *claims) takeOwnDevice() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	free := !c.ownDevice
	c.ownDevice = true
	return free
}

// restore takes what a task of an earlier run has. bridgeAddr may be zero.
func (c *claims) restore(bridgeAddr netip.Addr, ports localPorts, ownDevice bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if bridgeAddr.IsValid() {
		c.bridgeAddrs[bridgeAddr] = true
	}
	for _, p := range ports {
		c.localPorts[p.Local] = true
	}
	c.ownDevice = c.ownDevice || ownDevice
}

// release frees what a task had.
func (c *claims) release(bridgeAddr netip.Addr, ports localPorts, ownDevice bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.bridgeAddrs, bridgeAddr)
	for _, p := range ports {
		delete(c.localPorts, p.Local)
	}
	c.ownDevice = c.ownDevice && !ownDevice
}
