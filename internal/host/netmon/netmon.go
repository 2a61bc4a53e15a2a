// Package netmon reports when the machine's addresses, links or routes change, and when the machine wakes from sleep. It waits for the
// kernel's notifications and polls nothing. It also answers questions about the machine's present addresses and routes.
package netmon

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// debounce is the time in which notifications are collected: joining a Wi-Fi causes dozens.
const debounce = 200 * time.Millisecond

// Addrs returns the machine's addresses that other machines may use: those of interfaces with a
// carrier, without loopback and link-local ones.
func Addrs() []netip.Addr {
	links, _ := netlink.LinkList() // an interrupted dump is followed by a notification
	running := make(map[int]bool, len(links))
	for _, l := range links {
		running[l.Attrs().Index] = l.Attrs().Flags&net.FlagRunning != 0
	}
	all, _ := netlink.AddrList(nil, netlink.FAMILY_ALL)
	var list []netip.Addr
	for _, a := range all {
		addr, _ := netip.AddrFromSlice(a.IP)
		if running[a.LinkIndex] && addr.IsGlobalUnicast() && a.Flags&unix.IFA_F_TENTATIVE == 0 {
			list = append(list, addr.Unmap())
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// A State describes the addresses and routes at one moment. It leaves out details whose changes do not matter, such as
// lifetimes and the links of containers.
type State string

// Now returns the present state.
func Now() State {
	var b strings.Builder
	fmt.Fprintln(&b, Addrs())
	routes, _ := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	for _, r := range routes {
		linkLocal := r.Dst != nil && r.Dst.IP.IsLinkLocalUnicast()
		if r.Table != unix.RT_TABLE_LOCAL && !linkLocal {
			fmt.Fprintln(&b, r.Table, r.Dst, r.Gw, r.LinkIndex, r.Priority)
		}
	}
	return State(b.String())
}

// Watch calls changed after each change of the network since a state, and after the machine slept, until ctx
// ends. A caller that takes the state before its own first look at the network misses no change. Watch returns an error
// if the kernel refuses the notifications.
func Watch(ctx context.Context, since State, changed func()) error {
	routes, err := openRoutes()
	if err != nil {
		return fmt.Errorf("watch this machine's network: %w", err)
	}
	var readers sync.WaitGroup
	defer readers.Wait()
	defer routes.Close()
	clock, err := openClock()
	if err != nil {
		return fmt.Errorf("watch this machine's clock: %w", err)
	}
	defer clock.Close()
	notified, woke := make(chan struct{}, 1), make(chan struct{}, 1)
	readers.Go(func() { signalReads(routes, unix.ENOBUFS, notified) })
	readers.Go(func() { signalReads(clock, unix.ECANCELED, woke) })

	for slept := false; ; time.Sleep(debounce) {
		if now := Now(); now != since || slept {
			since = now
			changed()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-notified:
			slept = false
		case <-woke:
			slept = true
		}
	}
}
