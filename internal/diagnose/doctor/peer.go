//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/host/netmon"
)

// dialTimeout limits a connection attempt.
const dialTimeout = 1200 * time.Millisecond

// peer checks whether another node can be reached, and the path MTU to it.
func (h *host) peer(ctx context.Context, p Peer) []diagnose.Finding {
	name := p.Addr.String()
	if p.Name != "" {
		name = p.Name + " " + name
	}
	if p.Device { // the running node's own findings say whether it answers
		return []diagnose.Finding{h.pathMTU(ctx, "path to "+name, p.Addr)}
	}
	findings := make([]diagnose.Finding, 3)
	done := make(chan struct{})
	go func() {
		defer close(done)
		findings[1] = h.pathMTU(ctx, "path to "+name, p.Addr)
	}()
	findings[0] = h.reach(ctx, "peer "+name, p)
	n := 2
	if f, compared := h.compareClock(ctx, "clock of "+name, p); compared {
		findings[2] = f
		n = 3
	}
	<-done
	for i := range findings[:2] {
		if p.Connected && findings[i].Level == diagnose.Fail {
			findings[i].Level = diagnose.Warn
		}
	}
	return findings[:n]
}

// reach connects to the peer's gossip port.
func (h *host) reach(ctx context.Context, check string, p Peer) diagnose.Finding {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	at := netip.AddrPortFrom(p.Addr, h.cfg.Gossip)
	began := time.Now()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", at.String())
	took := time.Since(began).Round(10 * time.Microsecond)
	switch {
	case err == nil:
		_ = conn.Close() // nothing was written
		return ok(check, "a node answers at port %d/tcp after %s", at.Port(), took)
	case errors.Is(err, unix.ECONNREFUSED) && !p.Node:
		return ok(check, "reached in %s: no node is running there yet", took)
	case errors.Is(err, unix.ECONNREFUSED):
		return warn(check, "see \"ovnd status\" there", "reached in %s, but no node listens on port %d/tcp", took, at.Port())
	case timedOut(err), errors.Is(err, unix.EHOSTUNREACH):
		return fail(check, fmt.Sprintf("allow %s in the firewalls on the path: %d/tcp, %d/tcp, %d/udp, %d/udp", h.cfg.Addr, h.cfg.Control, h.cfg.Gossip, h.cfg.Gossip, h.cfg.DataPath),
			"no answer at port %d/tcp: the machine is down, or a firewall drops packets", at.Port())
	}
	return fail(check, "see \"ip route get "+p.Addr.String()+"\"", "cannot be reached: %v", err)
}

func timedOut(err error) bool {
	e, is := errors.AsType[net.Error](err)
	return is && e.Timeout()
}

// pathMTU checks the path MTU to a peer.
func (h *host) pathMTU(ctx context.Context, check string, addr netip.Addr) diagnose.Finding {
	from, err := netmon.AddrTowards(net.JoinHostPort(addr.String(), "9"))
	if err != nil {
		return fail(check, "see \"ip route get "+addr.String()+"\"", "no route: %v", err)
	}
	_, link := interfaceOf(from)
	if link == 0 {
		link = wantedMTU
	}
	m, err := measurePath(ctx, addr, min(link, largestProbe))
	if err != nil {
		return warn(check, "", "its MTU is unknown: %v", err)
	}
	return judgePath(check, m, addr.Is6())
}

func judgePath(check string, m pathMTU, v6 bool) diagnose.Finding {
	found := fmt.Sprintf("MTU %d", m.least)
	switch {
	case m.open:
		found = fmt.Sprintf("MTU at least %d", m.least)
	case m.most > m.least:
		found = fmt.Sprintf("MTU %d to %d", m.least, m.most)
	}
	found += " (by " + m.by + ")"
	if m.least >= wantedMTU {
		return ok(check, "%s", found)
	}
	return warn(check, smallerMTU(m.least, v6), "%s: full-size packets of overlay networks need %d", found, wantedMTU)
}
