package workload

import (
	"context"
	"slices"

	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// AwaitServing implements cluster.TaskRunner. It gives up after [listeners.Patience]: commands wait no longer for the sign.
func (s Services) AwaitServing(ctx context.Context, taskID string) bool {
	ctx, cancel := context.WithTimeout(ctx, listeners.Patience)
	defer cancel()
	t := s.find(taskID)
	return t != nil && t.awaitServer(ctx) && t.awaitAnnounced(ctx) && t.State().Status == container.StateRunning
}

// awaitServer reports whether a started task has passed its health check, or comes to accept connections.
func (t *Task) awaitServer(ctx context.Context) bool {
	t.mu.Lock()
	local, session := t.net.local, t.proc.session
	t.mu.Unlock()
	switch {
	case t.hasHealthCheck():
		return wakeup.Closed(t.health.healthy)
	case t.spec.HostNetwork || session == nil: // the machine's sockets may be those of any program
		return false
	case t.bare:
		return t.spec.Health == nil && mainTCP(local) >= 0 && machineBindsAll(local) // waitListening has connected to that port
	}
	ports, _ := targetPorts(t.spec) // an error concerns nodes without TUN only
	table := session.TCPTable(ctx)
	defer table.Close()
	for wait := backoff.New(listenFirst, listenInterval); ; {
		sockets, err := listeners.In(table)
		if serves(sockets, ports) {
			return true
		}
		if err != nil || !wait.Wait(ctx) {
			return false
		}
	}
}

// serves reports whether other tasks can reach all target ports. Without target ports any TCP
// port counts, but no UDP port: clients bind those too.
func serves(sockets []listeners.Socket, ports []directory.Port) bool {
	sockets = slices.DeleteFunc(sockets, func(s listeners.Socket) bool { return s.Addr.Addr().IsLoopback() })
	if len(ports) == 0 {
		return slices.ContainsFunc(sockets, func(s listeners.Socket) bool { return s.Protocol == directory.TCP.String() })
	}
	return bindsAll(sockets, ports)
}

// bindsAll reports whether each target port has a socket. A server may open its port for metrics long before its main one.
func bindsAll(sockets []listeners.Socket, ports []directory.Port) bool {
	type key struct {
		protocol string
		port     uint16
	}
	bound := make(map[key]bool, len(sockets))
	for _, s := range sockets {
		bound[key{s.Protocol, s.Addr.Port()}] = true
	}
	return !slices.ContainsFunc(ports, func(p directory.Port) bool { return !bound[key{p.Protocol.String(), p.Target}] })
}

// machineBindsAll is bindsAll for a task without a sandbox.
func machineBindsAll(local localPorts) bool {
	table := proctree.OwnTCPTable()
	defer table.Close()
	sockets, _ := listeners.In(table) // without them there is no sign
	return bindsAll(sockets, local.ofMachine())
}

// awaitAnnounced waits until gossip has sent the task's records to the other nodes on its networks, so that a client can
// use the task on any node. It reports false if ctx ends first.
func (t *Task) awaitAnnounced(ctx context.Context) bool {
	var shared []string
	t.mu.Lock()
	for in, snap := range t.net.snapshots {
		if len(snap.Peers) > 1 {
			shared = append(shared, in.NetworkID)
		}
	}
	t.mu.Unlock()
	if len(shared) > 0 && backoff.Sleep(ctx, announceTime) {
		backoff.Sleep(ctx, t.currentMembership().GossipBacklog(shared))
	}
	return ctx.Err() == nil
}
