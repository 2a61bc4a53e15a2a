package demo

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// keepClients asks the tasks for their client, via each node.
func (w *walk) keepClients(ctx context.Context, s *stepRun) error {
	from, expected := netip.AddrFrom4([4]byte{127, 0, 0, 1}), "the port of a client on loopback"
	for _, a := range netmon.Addrs() { // the packets stay on loopback all the same
		if a.Is4() && a.IsGlobalUnicast() {
			from, expected = a, "the client's address and port"
			break
		}
	}
	for _, m := range w.machines {
		seen, ok, err := eventually(ctx, 30*time.Second, func(ctx context.Context) (seen string, ok bool, _ error) {
			for range w.tasks { // each takes its turn
				if seen, ok = seesClient(ctx, from, fmt.Sprintf("%s:%d", m.Addr.Addr(), w.port)); !ok {
					break
				}
			}
			return seen, ok, nil
		})
		if s.check(fmt.Sprintf("at %s: %s", m.Name, expected), seen, ok); err != nil {
			return err
		}
	}
	return nil
}

// seesClient asks the built-in server for its client, and reports whether that is the caller. A client on loopback keeps
// only its port, and one in the task's subnets gets a stand-in.
func seesClient(ctx context.Context, from netip.Addr, server string) (text string, ok bool) {
	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: from.AsSlice()}, Timeout: probeTimeout}).DialContext(ctx, "tcp", server)
	if err != nil {
		return err.Error(), false
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(probeTimeout))
	_, _ = io.WriteString(c, "GET / HTTP/1.0\r\n\r\n") // the read fails too
	page, err := io.ReadAll(c)
	if err != nil {
		return err.Error(), false
	}
	_, text, _ = strings.Cut(string(page), "\nclient: ")
	text, _, _ = strings.Cut(text, "\n")
	seen, _ := netip.ParseAddrPort(text) // the zero value matches no client
	sameAddr := from.IsLoopback() || seen.Addr() == from || seen.Addr() == clientaddr.StandIn(from)
	return text, sameAddr && seen.Port() == c.LocalAddr().(*net.TCPAddr).AddrPort().Port()
}
