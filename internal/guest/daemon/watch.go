package daemon

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/guest"
)

const (
	// watchInterval is the time between two looks at the clock and the route.
	watchInterval = 2 * time.Second
	// minSleep is the least delay of such a look that counts as sleep.
	minSleep = 3 * time.Second
)

// A watched is the part of [guest.Client] that watchMachine uses.
type watched interface {
	Status() guest.Status
	NetworkChanged()
}

// currentClient is the client of a backend, whichever that is at each call.
type currentClient struct{ b *Backend }

func (c currentClient) Status() guest.Status { return c.b.Client().Status() }
func (c currentClient) NetworkChanged()      { c.b.Client().NetworkChanged() }

// watchMachine makes the client check its connection when the machine has slept, or reaches the manager
// from another address than before.
func watchMachine(ctx context.Context, c watched, sourceFor func(netip.AddrPort) netip.Addr) {
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	var manager netip.AddrPort
	var source netip.Addr
	for last := time.Now().Round(0); ; { // by the wall clock, which goes on during sleep
		if now, err := netip.ParseAddrPort(c.Status().Manager); err == nil && now != manager {
			manager, source = now, sourceFor(now)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		now, from := time.Now().Round(0), sourceFor(manager)
		if now.Sub(last) > watchInterval+minSleep || from != source {
			c.NetworkChanged()
		}
		last, source = now, from
	}
}

// routeSource returns the address from which the machine would send to another, or zero. It sends nothing,
// and is much cheaper than listing the interfaces.
func routeSource(to netip.AddrPort) netip.Addr {
	if !to.IsValid() {
		return netip.Addr{}
	}
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return netip.Addr{}
	}
	defer func() { _ = c.Close() }() // nothing was written
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr()
}
