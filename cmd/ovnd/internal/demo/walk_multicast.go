package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
)

// group is a multicast group of the organization-local scope, with a port.
const group = "239.192.0.7:5007"

// A groupAnswer is the result of the probes join and announce.
type groupAnswer struct{ From string } // the sender's address; empty if nothing came

// multicast lets one task send to a group that all other tasks have joined.
func (w *walk) multicast(ctx context.Context, s *stepRun) error {
	from, members := w.tasks[0], w.tasks[1:]
	answers := make([]groupAnswer, len(members))
	var listeners errgroup.Group
	for i, t := range members {
		s.command(t.on.Name, "exec "+t.short()+" ovnd "+ProbeName+" join "+group)
		listeners.Go(func() (err error) {
			answers[i], err = quietProbe[groupAnswer](ctx, t, "join", group)
			return err
		})
	}
	sending, stop := context.WithCancel(ctx)
	var sender errgroup.Group
	s.command(from.on.Name, "exec "+from.short()+" ovnd "+ProbeName+" announce "+group)
	sender.Go(func() error { // until the last member has started and joined
		for sending.Err() == nil {
			if _, err := quietProbe[groupAnswer](ctx, from, "announce", group); err != nil {
				return err
			}
		}
		return nil
	})
	err := listeners.Wait()
	stop()
	if err := errors.Join(err, sender.Wait()); err != nil {
		return err
	}
	for i, t := range members {
		const format = "%s on %s: a datagram from %s"
		s.equal(fmt.Sprintf(format, t.addr, t.on.Name, from.addr), fmt.Sprintf(format, t.addr, t.on.Name, cmp.Or(answers[i].From, "nobody")))
	}
	return nil
}

// probeJoin joins GROUP:PORT, and waits for one datagram. Like most programs it names no interface.
func probeJoin(_ context.Context, args []string) (any, error) {
	addr, err := net.ResolveUDPAddr("udp4", args[0])
	if err != nil {
		return nil, err
	}
	conn, err := net.ListenMulticastUDP("udp4", nil, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if err := conn.SetReadDeadline(time.Now().Add(changeTimeout)); err != nil {
		return nil, err
	}
	var answer groupAnswer
	if _, from, err := conn.ReadFromUDP(make([]byte, len(canary))); err == nil {
		answer.From = from.IP.String()
	}
	return answer, nil
}

// probeAnnounce sends one datagram to GROUP:PORT.
func probeAnnounce(ctx context.Context, args []string) (any, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "udp4", args[0])
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_, err = conn.Write([]byte(canary))
	return groupAnswer{}, err
}
