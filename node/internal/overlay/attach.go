package overlay

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model"
)

// An AttachRequest asks for a sandbox's address on a network of the swarm.
type AttachRequest struct {
	SandboxID string
	Target    string     // the network's name or ID
	IP        netip.Addr // zero: any
	// Names are the sandbox's name and aliases. A guest needs the manager's consent to each. It
	// does without Hostname if that is refused.
	Names    []string
	Hostname string
	// Replace is the service whose place the sandbox is about to take; empty: none.
	Replace string
}

// An allocator hands out addresses on the swarm's networks: the control plane on a member, the
// manager on a guest.
type allocator interface {
	networks(ctx context.Context) ([]network.Inspect, error)
	attach(ctx context.Context, req AttachRequest) (model.Attachment, error)
	detach(ctx context.Context, attachmentID string) error
	// leases reports whether attach leases the addresses of a sandbox that replaces this service, or
	// none. The swarm gives a node no load balancer for leases, so the node leases that address too.
	leases(replace string) bool
	lease(ctx context.Context, networkID string) (model.Attachment, error)
}

// A Leaser gives a manager addresses on networks that are not attachable.
type Leaser interface {
	// ServiceNetwork returns the ID of the service's network that target names, or "" if it names
	// none of them. It fails if the service cannot be replaced.
	ServiceNetwork(ctx context.Context, service, target string) (id string, err error)
	// LeaseOwn returns an address that [Swarm.DetachNetwork] releases.
	LeaseOwn(ctx context.Context, networkID string) (model.Attachment, error)
}

// Networks returns the networks of the swarm that this node knows.
func (o *Overlay) Networks(ctx context.Context) ([]network.Inspect, error) {
	return o.addrs.networks(ctx)
}

// Attach returns an address for a sandbox. The caller must call ReleaseAddress with its TaskID.
func (o *Overlay) Attach(ctx context.Context, req AttachRequest) (model.Attachment, error) {
	return o.addrs.attach(ctx, req)
}

// swarmAllocator is the allocator of a member.
type swarmAllocator struct{ *Overlay }

func (a swarmAllocator) networks(ctx context.Context) ([]network.Inspect, error) {
	return a.Swarm.GetNetworks(ctx)
}

func (a swarmAllocator) attach(ctx context.Context, req AttachRequest) (model.Attachment, error) {
	if req.IP.IsValid() {
		return a.Swarm.AttachNetwork(ctx, req.SandboxID, req.Target, []string{req.IP.String()})
	}
	if a.leases(req.Replace) {
		id, err := a.Swarm.ServiceNetwork(ctx, req.Replace, req.Target)
		if err != nil {
			return model.Attachment{}, err
		}
		if id != "" {
			return a.lease(ctx, id)
		}
	}
	return a.Swarm.AttachNetwork(ctx, req.SandboxID, req.Target, nil)
}

func (a swarmAllocator) detach(ctx context.Context, attachmentID string) error {
	return a.Swarm.DetachNetwork(ctx, attachmentID)
}

func (a swarmAllocator) leases(replace string) bool { return replace != "" }

func (a swarmAllocator) lease(ctx context.Context, networkID string) (model.Attachment, error) {
	return a.Swarm.LeaseOwn(ctx, networkID)
}

// A leasedBalancer is an address that the node has leased for its load balancer on a network. It
// keeps the address until it leaves the network.
type leasedBalancer struct {
	ownBalancer
	attachmentID string
	overlay      *Overlay
}

// end releases the address in the background. l may be nil.
func (l *leasedBalancer) end() {
	if l == nil {
		return
	}
	go func() {
		if err := l.overlay.ReleaseAddress(l.attachmentID); err != nil {
			l.overlay.log.Info("address of a load balancer not released yet", "network", l.Network.Name, "error", err)
		}
	}()
}

// LeaseBalancer starts a load balancer on a network that the caller has acquired for a sandbox, if
// the swarm gives the node none for that sandbox. replace is as in [AttachRequest].
func (m *Membership) LeaseBalancer(ctx context.Context, networkID, replace string) error {
	if IsLocalNetwork(networkID) || !m.overlay.addrs.leases(replace) {
		return nil
	}
	return m.EnsureLeasedBalancer(ctx, networkID)
}

// EnsureLeasedBalancer leases an address for the node's load balancer on a network that the caller has
// acquired, unless it has one.
func (m *Membership) EnsureLeasedBalancer(ctx context.Context, networkID string) error {
	if m.hasLease(networkID) {
		return nil
	}
	att, err := m.overlay.addrs.lease(ctx, networkID)
	if err != nil {
		return fmt.Errorf("address for this machine's load balancer: %w", err)
	}
	lb := ownBalancer{Network: att.Network, Addr: att.Addrs[0], EndpointID: model.NewID()}
	m.setLease(networkID, &leasedBalancer{ownBalancer: lb, attachmentID: att.TaskID, overlay: m.overlay})
	return nil
}

func (n *networks) hasLease(networkID string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	j := n.joined[networkID]
	return j != nil && j.lease != nil
}

// setLease gives a network its leased address, or releases that if the network needs none any more.
func (n *networks) setLease(networkID string, l *leasedBalancer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	j := n.joined[networkID]
	if j == nil || j.lease != nil {
		l.end()
		return
	}
	j.lease = l
	n.publishLBLocked(networkID, j)
}

// LoseLease takes a load balancer off an address that the swarm has taken back. It returns the
// network's ID, or "" if no load balancer has this attachment.
func (n *networks) LoseLease(attachmentID string) (networkID string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, j := range n.joined {
		if j.lease != nil && j.lease.attachmentID == attachmentID {
			j.lease.end()
			j.lease = nil
			n.publishLBLocked(id, j)
			return id
		}
	}
	return ""
}
