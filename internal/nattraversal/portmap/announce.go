package portmap

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// announcements is where routers that speak PCP or NAT-PMP say that they have restarted or have
// another address: port 5350 of all hosts on the link.
var announcements = netip.MustParseAddrPort("224.0.0.1:5350")

// announcementPause is the least time between two questions that announcements cause. Routers
// repeat them.
const announcementPause = time.Second

// listenAnnouncements returns a channel of the senders of announcements, until ctx ends. What they
// say is not read: the router is asked.
func listenAnnouncements(ctx context.Context) (<-chan netip.Addr, error) {
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(announcements)) // shares the port with other programs
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	senders := make(chan netip.Addr)
	go func() {
		buf := make([]byte, maxAnswer)
		for {
			_, from, err := conn.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			select {
			case senders <- from.Addr().Unmap():
			case <-ctx.Done():
			}
		}
	}()
	return senders, nil
}
