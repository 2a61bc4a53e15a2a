package policy

import (
	"maps"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// ProxySuffix ends the container ID under which a node asks for the addresses of its proxies.
const ProxySuffix = ".proxy"

// A State is the data from the managers that decisions need, or a change of that data. It is sent and stored as JSON. A
// Service or Owner is never modified: a new value replaces it. In a change, a nil value removes the entry.
type State struct {
	// Services has all services of the swarm, by ID.
	Services map[string]*Service `json:",omitempty"`
	// Owners has the owners of addresses on the networks of services that have rules, by the ID of their task, node or lease.
	Owners map[string]*Owner `json:",omitempty"`
}

// A Service is a source of connections, and may have rules. Its pointers, Subnets and SpecVersions are nil if they are
// unknown, because the saved rules of an earlier release lack them.
type Service struct {
	Name   string
	Stack  string            `json:",omitempty"`
	Labels map[string]string `json:",omitempty"` // only its enforced rules
	// Audited are its rules while it has [label.Audit].
	Audited map[string]string `json:",omitempty"`
	// Subnets are those of its networks and the ingress network, if its rules list addresses or it has ProxyPorts.
	Subnets []netip.Prefix `json:",omitzero"`
	Egress  *Egress        `json:",omitempty"`
	// IPv6 is the value of [label.IPv6].
	IPv6          *bool                    `json:",omitempty"`
	Balance       *directory.Balance       `json:",omitempty"`
	ClientAddress *directory.ClientAddress `json:",omitempty"`
	// ProxyPorts are the TCP ports of its tasks that expect the PROXY protocol, in ascending order.
	ProxyPorts []uint16 `json:",omitempty"`
	// SpecVersions are the versions of its spec for [Service.HeaderLabelApplies], in ascending order.
	SpecVersions []uint64       `json:",omitempty"`
	StableSlots  *bool          `json:",omitempty"`
	DrainDelay   *time.Duration `json:",omitempty"`
	// DefaultDrainDelay takes the place of DrainDelay if the service lacks that label. It is nil if the manager runs 0.12.
	DefaultDrainDelay *time.Duration `json:",omitempty"`
	// Volumes has a pattern of [path.Match] for each named volume of its tasks. It is nil if the manager runs 0.12.
	Volumes []string `json:",omitzero"`
}

// isGuarded reports whether the service refuses some connections. s may be nil.
func (s *Service) isGuarded() bool { return s != nil && len(s.Labels)+len(s.ProxyPorts) > 0 }

// Rules returns the service's rules, whether they are enforced or audited.
func (s *Service) Rules() map[string]string {
	if len(s.Audited) > 0 {
		return s.Audited
	}
	return s.Labels
}

// NewService describes a service with all its labels.
func NewService(name string, labels map[string]string) *Service {
	s := &Service{Name: name, Stack: labels[LabelStack], Labels: Enforced(labels), Egress: new(EgressOf(labels))}
	if s.Labels == nil {
		s.Audited = Labels(labels)
	}
	return s
}

// A Kind is the type of an address's owner. Owners of unknown kinds match only "any" and their addresses.
type Kind string

// The kinds of owners.
const (
	// KindTask is a task of a service.
	KindTask Kind = "task"
	// KindReplacement is the proxies by which a program takes a service's place.
	KindReplacement Kind = "replacement"
	// KindContainer is a container or a command on a member.
	KindContainer Kind = "container"
	// KindProxy is a member's proxy, or a manager's command that takes a service's place.
	KindProxy Kind = "proxy"
	// KindGuest is an endpoint of a guest.
	KindGuest Kind = "guest"
	// KindBalancer is the load balancers of a node that applies the rules to their clients.
	KindBalancer Kind = "balancer"
	// KindOpenBalancer is the load balancers of a node that runs Docker, or a version of ovnd without rules.
	KindOpenBalancer Kind = "open-balancer"
)

// An Owner has an address on each of some networks.
type Owner struct {
	Kind    Kind
	Machine string                `json:",omitempty"` // ID of its node or guest
	Addrs   map[string]netip.Addr `json:",omitempty"` // by network ID

	// These fields are set for a task or a replacement. Tasks outlive the removal of their service, so they carry its name too.
	ServiceID string   `json:",omitempty"`
	Service   *Service `json:",omitempty"`
	// LendsTo is the machine on which the service's program runs without a sandbox of its own: a sidecar's machine, or the
	// guest or manager that has replaced the service. Owners of KindProxy and KindGuest on that machine count as the service.
	LendsTo string `json:",omitempty"`

	Invitation string `json:",omitempty"` // of a guest
}

// Empty reports whether s has no entries.
func (s *State) Empty() bool { return len(s.Services)+len(s.Owners) == 0 }

// Clone returns a copy that shares the services and owners.
func (s *State) Clone() State { return State{maps.Clone(s.Services), maps.Clone(s.Owners)} }

// Merge adds a later change to the change s.
func (s *State) Merge(later State) {
	s.Services, s.Owners = merge(s.Services, later.Services), merge(s.Owners, later.Owners)
}

// Apply applies a change to the state s.
func (s *State) Apply(change State) {
	s.Merge(change)
	dropRemoved(s.Services, change.Services)
	dropRemoved(s.Owners, change.Owners)
}

func merge[V any](into, from map[string]*V) map[string]*V {
	if into == nil {
		return maps.Clone(from)
	}
	maps.Copy(into, from)
	return into
}

func dropRemoved[V any](from, change map[string]*V) {
	for id, v := range change {
		if v == nil {
			delete(from, id)
		}
	}
}

// HasRules reports whether any service has rules, or ports that expect the PROXY protocol.
func (s *State) HasRules() bool {
	for _, service := range s.Services {
		if service.isGuarded() {
			return true
		}
	}
	return false
}

// A Change is an update of the state that a manager sends. A Change without entries says that nothing has changed.
type Change struct {
	State
	// Reset means that State replaces the whole previous state.
	Reset bool `json:",omitempty"`
	// Version is the index in raft's log that the manager has applied. Leader is set if it leads raft.
	Version uint64 `json:",omitempty"`
	Leader  bool   `json:",omitempty"`
}
