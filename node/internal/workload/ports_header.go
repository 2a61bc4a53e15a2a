package workload

import (
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// This file keeps a task's value of the label ovnd.client-address. access/proxyheader.go says why each task has its own.

// markGrace is how long load balancers may take to learn that a running task now expects the PROXY protocol.
const markGrace = 10 * time.Second

// A clientSetting is the label ovnd.client-address as one task follows it. It never changes once it is stored.
type clientSetting struct {
	Label directory.ClientAddress `json:",omitempty"`
	// SpecVersion is that of the task. It is 0 for a task of version 0.11, until the swarm has assigned it again.
	SpecVersion uint64 `json:",omitempty"`

	markedFrom time.Time // see access.HeaderPorts
}

func (c *clientSetting) expectsHeader() bool { return c.Label == directory.ClientAddressProxy }

// restoreClients gives a task the setting of its record, which is nil if version 0.11 has written it.
func (n *taskNetwork) restoreClients(saved *clientSetting) {
	if saved != nil {
		n.target.clients.Store(saved)
		return
	}
	for _, in := range n.interfaces.attached() {
		if b := in.attachment.Service; b != nil {
			n.target.clients.Store(&clientSetting{Label: b.ClientAddress})
		}
	}
}

// learnSpecVersion completes the setting of a task that version 0.11 has started. So far the task has got a header if the
// node's policy had the label.
func (n *taskNetwork) learnSpecVersion(version uint64) {
	next := *n.target.clients.Load()
	if next.SpecVersion != 0 || version == 0 {
		return
	}
	if s := n.membership.Rules().Policy().Service(n.info.spec.ServiceID); s != nil && s.ClientAddress != nil {
		next.Label = *s.ClientAddress
	}
	next.SpecVersion = version
	n.setClients(next)
}

// followClientAddress applies a change of the label to the task, unless the task has to keep its PROXY header.
func (n *taskNetwork) followClientAddress() {
	next := *n.target.clients.Load()
	if label := n.membership.Rules().ClientAddressOfTask(n.info.spec.ServiceID, next.SpecVersion, next.Label); label != next.Label {
		next.Label = label
		n.setClients(next)
	}
}

// setClients changes the task's setting. Its ports obey before the other nodes know.
func (n *taskNetwork) setClients(next clientSetting) {
	if !n.state.isNew() {
		next.markedFrom = time.Now().Add(markGrace)
	}
	n.target.clients.Store(&next)
	for _, in := range n.interfaces.attached() {
		if in.unprotect != nil {
			n.protect(in, in.connections)
		}
	}
	if n.state.live() && !n.state.isNew() {
		n.info.warn("announce its service's labels", n.reannounce())
	}
}

// headerPorts returns the ports at which the task expects the PROXY protocol, or nil.
func (pt *portTarget) headerPorts() *access.HeaderPorts {
	setting := pt.clients.Load()
	if !setting.expectsHeader() || setting.SpecVersion == 0 {
		return nil
	}
	ports := tcpTargets(pt.info.spec)
	if len(ports) == 0 {
		return nil
	}
	return &access.HeaderPorts{TCP: ports, MarkedFrom: setting.markedFrom}
}

// tcpTargets returns the sorted TCP ports of a task to which published ports lead.
func tcpTargets(spec *model.Task) (ports []uint16) {
	for _, p := range spec.Ports {
		if p.Protocol == directory.TCP {
			ports = append(ports, p.Target)
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// backend describes the task for its published ports.
func (pt *portTarget) backend() clientaddr.Backend {
	setting := pt.clients.Load()
	b := clientaddr.Backend{SpecVersion: setting.SpecVersion, ExpectsHeader: setting.expectsHeader(), View: *pt.view.Load()}
	if pt.info.spec != nil {
		b.ServiceID = pt.info.spec.ServiceID
	}
	return b
}
