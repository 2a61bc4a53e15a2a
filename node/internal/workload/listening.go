package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

const (
	// listenTimeout is how long a program without TUN may take until it listens on its
	// TCP port. No client can reach it before.
	listenTimeout = time.Minute
	// listenInterval is the time between two checks, and listenFirst the first one. It
	// doubles up to listenInterval.
	listenInterval = 50 * time.Millisecond
	listenFirst    = 2 * time.Millisecond
	// announceTime is how long a new endpoint takes to reach the other nodes: a round of gossip, and their next snapshot.
	announceTime = 250 * time.Millisecond
)

// awaitsListener reports whether a task is starting, and has no health check. Load balancers then try it as their
// last resort, so that no client depends on when [Task.waitListening] sees the listener, or gossip brings that news.
func (n *taskNetwork) awaitsListener() bool {
	return *n.state == stateStarting && !n.info.hasHealthCheck()
}

// unopenedProtocols returns the protocols on which the task is not known to listen yet.
func (n *taskNetwork) unopenedProtocols() directory.Protocols {
	if n.awaitsListener() {
		return directory.Only(directory.TCP) | directory.Only(directory.UDP)
	}
	return n.pendingProtocols
}

// opensMeshPorts reports whether other nodes serve the published ports only once they know of this task, because its
// service has no other one. A program may listen sooner than gossip gets there.
func (t *Task) opensMeshPorts() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.net.awaitsListener() {
		return false
	}
	for _, snap := range t.net.snapshots {
		if s := snap.Services.At(t.spec.ServiceID); snap.Ingress && s != nil {
			return len(snap.Peers) > 1 && len(s.Backends) == 0 && !t.net.hasStartingSibling(s)
		}
	}
	return false
}

// hasStartingSibling reports whether this node has announced another starting task of the service.
func (n *taskNetwork) hasStartingSibling(s *directory.Service) bool {
	return slices.ContainsFunc(s.Starting, func(ep *directory.Endpoint) bool { return ep.SandboxID != "" && ep.SandboxID != n.info.id })
}

// waitListening waits until a task's program listens, so that an update does not stop the previous task
// too soon. It does nothing for a service with a health check or with --no-healthcheck.
//
// The clients of one protocol do not wait for the other one. The swarm does, or an update would stop the previous task
// while it alone serves that protocol.
func (t *Task) waitListening(ctx context.Context) error {
	if t.spec.Health != nil || t.spec.HostNetwork {
		return nil
	}
	if !t.bare {
		if ports, _ := targetPorts(t.spec); len(ports) > 0 { // an error concerns nodes without TUN only
			untilBound(ctx, t.initSession().TCPTable(ctx), ports, t.ended, t.serveExcept)
		}
		return ctx.Err()
	}
	t.mu.Lock()
	local := t.net.local
	t.mu.Unlock()
	patience, cancel := context.WithTimeout(ctx, listenTimeout)
	defer cancel()
	if slices.ContainsFunc(local, func(p localPort) bool { return p.Protocol == directory.UDP }) {
		untilBound(patience, proctree.OwnTCPTable(), local.ofMachine(), t.ended, t.serveExcept)
	}
	err := untilListening(patience, local, t.ended)
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return errors.Join(err, t.shutDown(ctx, model.StopOptions{}))
}

// serveExcept gives a starting task the traffic of all protocols but some. [Services.StartTask] adds these later.
func (t *Task) serveExcept(missing directory.Protocols) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.transitionLocked(eventReady) {
		t.net.pendingProtocols = missing
		t.warn("announce its open ports", t.net.reannounce())
	}
}

// untilBound returns when the network namespace of table has a listener on one of the target ports of each protocol,
// gone is closed, or ctx ends; after [listeners.Patience] at the latest. It calls partly when only some protocols are
// missing. It opens no connection, which the program would notice. It closes table.
func untilBound(ctx context.Context, table *proctree.TCPTable, ports []directory.Port, gone <-chan struct{}, partly func(missing directory.Protocols)) {
	ctx, cancel := context.WithTimeout(ctx, listeners.Patience)
	defer cancel()
	defer table.Close()
	missing := missingProtocols(nil, ports)
	for wait := backoff.New(listenFirst, listenInterval); missing != 0; {
		before := missing
		sockets, err := listeners.In(table)
		missing &= missingProtocols(sockets, ports)
		if err != nil || missing == 0 {
			return
		}
		if missing != before {
			partly(missing)
		}
		select {
		case <-time.After(wait.Next()):
		case <-gone:
			return
		case <-ctx.Done():
			return
		}
	}
}

// missingProtocols returns the protocols that have target ports, but no socket on any of them.
func missingProtocols(sockets []listeners.Socket, ports []directory.Port) (missing directory.Protocols) {
	targets := map[directory.Protocol]map[uint16]bool{}
	for _, p := range ports {
		if targets[p.Protocol] == nil {
			targets[p.Protocol] = make(map[uint16]bool)
		}
		targets[p.Protocol][p.Target] = true
	}
	for protocol, ports := range targets {
		if !listeners.AnyAt(sockets, protocol.String(), ports) {
			missing |= directory.Only(protocol)
		}
	}
	return missing
}

// ofMachine returns the ports with the machine's numbers as their targets. If PORT is a TCP port, it stands for all of these.
func (l localPorts) ofMachine() (ports []directory.Port) {
	main := mainTCP(l)
	for i, p := range l {
		if p.Protocol != directory.TCP || main < 0 || i == main {
			ports = append(ports, directory.Port{Protocol: p.Protocol, Target: p.Local})
		}
	}
	return ports
}

// mainTCP returns the index of the TCP port that PORT stands for, or -1.
func mainTCP(ports []localPort) int {
	return slices.IndexFunc(ports, func(p localPort) bool { return p.Protocol == directory.TCP && p.Local == ports[0].Local })
}

// untilListening returns nil when the port that PORT stands for accepts connections or
// gone is closed, and an error for the user if ctx ends first. It returns nil at once if
// that is a UDP port.
func untilListening(ctx context.Context, ports []localPort, gone <-chan struct{}) error {
	i := mainTCP(ports)
	if i < 0 {
		return nil
	}
	to := net.JoinHostPort("127.0.0.1", strconv.Itoa(int(ports[i].Local)))
	for {
		if c, err := new(net.Dialer).DialContext(ctx, "tcp", to); err == nil {
			return c.Close()
		}
		select {
		case <-time.After(listenInterval):
		case <-gone:
			return nil // the caller of WaitTask gets the exit status
		case <-ctx.Done():
			return fmt.Errorf(`nothing listens on $PORT (%d): on this node, which has no sandboxes, a program must listen there: sh -c 'exec my-server --port "$PORT"'`, ports[i].Local)
		}
	}
}
