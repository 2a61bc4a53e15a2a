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

// initClients gives a new Task the setting and the view that its spec has.
func (t *Task) initClients() {
	setting, view := new(clientSetting), new(clientaddr.View)
	if t.owner == ownerService {
		setting.Label, _ = directory.ClientAddressOf(t.spec.ServiceLabels) // Docker or an earlier release may have accepted an invalid value
		setting.SpecVersion = t.spec.SpecVersion
		for _, nw := range t.spec.Networks {
			view.Subnets = append(view.Subnets, nw.Addrs...)
		}
	}
	t.clients.Store(setting)
	t.view.Store(view)
}

// restoreClientsLocked gives a task the setting of its record, which is nil if version 0.11 has written it.
func (t *Task) restoreClientsLocked(saved *clientSetting) {
	if saved != nil {
		t.clients.Store(saved)
		return
	}
	for _, in := range t.interfaces.attached() {
		if b := in.attachment.Service; b != nil {
			t.clients.Store(&clientSetting{Label: b.ClientAddress})
		}
	}
}

// learnSpecVersion completes the setting of a task that version 0.11 has started. So far the task has got a header if the
// node's policy had the label.
func (t *Task) learnSpecVersion(version uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := *t.clients.Load()
	if next.SpecVersion != 0 || version == 0 {
		return
	}
	if s := t.membership.Rules().Policy().Service(t.spec.ServiceID); s != nil && s.ClientAddress != nil {
		next.Label = *s.ClientAddress
	}
	next.SpecVersion = version
	t.setClientsLocked(next)
}

// followClientAddress applies a change of the label to the task, unless the task has to keep its PROXY header.
func (t *Task) followClientAddress() {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := *t.clients.Load()
	if label := t.membership.Rules().ClientAddressOfTask(t.spec.ServiceID, next.SpecVersion, next.Label); label != next.Label {
		next.Label = label
		t.setClientsLocked(next)
	}
}

// setClientsLocked changes the task's setting. Its ports obey before the other nodes know.
func (t *Task) setClientsLocked(next clientSetting) {
	if !t.state.isNew() {
		next.markedFrom = time.Now().Add(markGrace)
	}
	t.clients.Store(&next)
	for _, in := range t.interfaces.attached() {
		if in.unprotect != nil {
			t.protectLocked(in, in.connections)
		}
	}
	if t.state.live() && !t.state.isNew() {
		t.warn("announce its service's labels", t.reannounceLocked())
	}
}

// headerPorts returns the ports at which the task expects the PROXY protocol, or nil.
func (t *Task) headerPorts() *access.HeaderPorts {
	setting := t.clients.Load()
	if !setting.expectsHeader() || setting.SpecVersion == 0 {
		return nil
	}
	ports := tcpTargets(t.spec)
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

// backend describes the task for its published ports. It does not take the mutex.
func (t *Task) backend() clientaddr.Backend {
	setting := t.clients.Load()
	b := clientaddr.Backend{SpecVersion: setting.SpecVersion, ExpectsHeader: setting.expectsHeader(), View: *t.view.Load()}
	if t.spec != nil {
		b.ServiceID = t.spec.ServiceID
	}
	return b
}
