package workload

import (
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// identity returns the task's name in the flow log.
func (t *taskInfo) identity() flowlog.Identity {
	if t.owner == ownerService {
		return flowlog.ServiceIdentity(t.spec.ServiceName)
	}
	id := flowlog.ComposeIdentity(t.Name(), t.compose)
	if service := t.replaces.Load(); service != nil {
		id.Source = flowlog.ServiceIdentity(*service).Source
	}
	return id
}

// meter returns the meter for an interface, or nil. If the sandbox has outlived the node's last process,
// the meter starts with the sandbox's connections.
func (n *taskNetwork) meter(in *networkInterface) *flowlog.Meter {
	m := n.membership.Meter(in.NetworkID, in.addr(), n.ns.flows)
	if m == nil || !n.proc.reconnects() {
		return m
	}
	open, err := connectionsOf(n.ns.pid(), func(state uint64) bool { return state == unix.BPF_TCP_ESTABLISHED })
	n.info.warn("list its connections: the flow log may not know who opened them", err)
	m.Resume(slices.DeleteFunc(open, func(f flowtrack.Flow) bool { return in.hidden || !in.Addrs[0].Contains(f.Remote.Addr()) }))
	return m
}
