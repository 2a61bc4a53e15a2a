package bench

import (
	"crypto/ed25519"
	"crypto/rand"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/lab"
)

// managerPort is a manager's port for guests, over TCP and UDP.
const managerPort = 2377

// buildGuest connects a guest with a TUN device on a to a task of its manager on b.
func (p *plane) buildGuest() error {
	token, err := p.startManager()
	if err != nil {
		return err
	}
	spec := switchSpec{
		MTU: p.mtu, Workers: p.setup.workers, Subnet: innerSubnet, Guest: &guestSpec{Token: token},
		Endpoints: []switchEndpoint{{Addr: inner[0], VTEP: loopback, Local: true}},
	}
	p.reachInside()
	return p.startSwitch(p.ends[0], spec, []*lab.Host{p.ends[0].host})
}

// buildForward lets programs on a reach a task on b through ports that a guest's daemon forwards.
func (p *plane) buildForward() error {
	token, err := p.startManager()
	if err != nil {
		return err
	}
	c, err := p.startChild(p.ends[0].host, childSpec{Forward: &guestSpec{Token: token}})
	if err != nil {
		return err
	}
	p.tool(p.ends[0], c)
	p.proxied = true
	p.reachInside()
	p.reachPublished()
	return nil
}

// buildOvnet connects a program with package ovnet on a to a task of its manager on b.
func (p *plane) buildOvnet() error {
	token, err := p.startManager()
	p.embed(&librarySpec{Guest: &guestSpec{Token: token}})
	return err
}

// embed makes the plane's end on a a library inside the traffic source.
func (p *plane) embed(library *librarySpec) {
	p.library, p.proxied = library, true
	p.ends[1].addr = netip.AddrPortFrom(inner[1], sinkPort)
}

// startManager links the hosts, starts a manager with one task on b, and returns an invitation.
func (p *plane) startManager() (token string, err error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return "", err
	}
	p.link()
	p.mtu = min(encap.InnerMTU(p.setup.mtu, p.setup.ipv6), wire.MTU)
	under := p.setup.under()[1]
	manager := &managerSpec{Listen: netip.AddrPortFrom(under, managerPort), Key: private, Guest: inner[0]}
	spec := switchSpec{
		Underlay: netip.AddrPortFrom(under, encap.VXLANPort), MTU: p.mtu, Workers: p.setup.workers, Subnet: innerSubnet,
		Manager:   manager,
		Endpoints: []switchEndpoint{{Addr: inner[0], VTEP: under}, {Addr: inner[1], VTEP: under, Local: true}},
	}
	invitation := wire.Token{Pin: wire.PinOf(public), Managers: []string{manager.Listen.String()}}
	return invitation.Encode(), p.startSwitch(p.ends[1], spec, []*lab.Host{p.ends[1].host})
}
