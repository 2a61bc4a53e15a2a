package diagnose

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/neterr"
)

// tryAll fills in the outcomes of the trace's attempts.
func (s *Prober) tryAll(ctx context.Context, req types.CheckRequest, t *Trace) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var trying errgroup.Group
	try := func(a *Attempt) {
		trying.Go(func() error {
			err := s.connect(ctx, req.Protocol, netip.AddrPortFrom(a.Addr, req.Port), t.Network == "")
			if own, ok := errors.AsType[SourceError](err); ok {
				return own
			}
			a.Outcome, a.Detail = outcomeOf(err)
			return nil
		})
	}
	for i := range t.Attempts {
		try(&t.Attempts[i])
	}
	if t.VIP != nil && len(t.Attempts) > 0 {
		try(t.VIP)
	}
	return trying.Wait()
}

// connect opens a TCP connection and closes it, or sends an empty datagram and waits for an answer.
func (s *Prober) connect(ctx context.Context, network string, to netip.AddrPort, outside bool) (err error) {
	if s.Announce != nil {
		s.Announce(ctx, ProtocolOf(network), to)
	}
	var c net.Conn
	if outside && s.Sandbox != nil {
		c, err = s.Sandbox.Dial(ctx, network, to)
	} else {
		c, err = s.Endpoint.Dial(ctx, network, to.Addr().String(), to.Port())
	}
	if err != nil {
		return err
	}
	defer c.Close()
	if network != "udp" {
		return nil
	}
	_ = c.SetDeadline(time.Now().Add(datagramTimeout)) // it fails only if c is closed
	if _, err := c.Write(nil); err != nil {
		return err
	}
	_, err = c.Read(make([]byte, 1<<16)) // Windows fails if the datagram does not fit
	return err
}

func outcomeOf(err error) (outcome Outcome, detail string) {
	rule, denied := errors.AsType[neterr.Denied](err)
	errno, isErrno := errors.AsType[syscall.Errno](err)
	switch {
	case err == nil:
		return Answered, ""
	case denied:
		return Denied, string(rule)
	case neterr.Is(err, syscall.ECONNREFUSED):
		return Refused, ""
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), neterr.Is(err, syscall.ETIMEDOUT):
		return Silent, ""
	case isErrno:
		return Failed, errno.Error()
	}
	return Failed, err.Error()
}

// pingAll measures the path once for each other node whose endpoints have answered, and once for each endpoint on another
// node that has not answered. A ping tells a broken path from a silent server.
func (s *Prober) pingAll(ctx context.Context, t *Trace) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	var pinging sync.WaitGroup
	defer pinging.Wait()
	measured := make(map[string]bool) // by node
	for i := range t.Attempts {
		a := &t.Attempts[i]
		answered := a.Outcome == Answered || a.Outcome == Refused
		redundant := answered && measured[a.Node]
		if t.Network == "" || a.Local || a.Outcome == Denied || redundant {
			continue
		}
		measured[a.Node] = true
		pinging.Go(func() {
			if p, err := s.Ping(ctx, types.PingRequest{Name: a.Addr.String(), Network: t.NetworkID}); err == nil && len(p.Endpoints) == 1 {
				a.Ping = &p.Endpoints[0]
			}
		})
	}
}
