package bench

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Addresses between the hosts and the router of LinkNAT, and the one at which the relay there
// receives.
var (
	hostLinks    = [2]netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("198.51.100.5")}
	routerLinks  = [2]netip.Addr{netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("198.51.100.6")}
	routerPublic = netip.MustParseAddr("192.0.2.3")
)

// sessionTime limits the wait for the sessions between the nodes.
const sessionTime = 10 * time.Second

// addRouter connects the hosts by a router, with links that split and join segments. The run's
// line is between a and the router.
func (p *plane) addRouter() {
	router := p.lab.Host("router")
	for i, e := range p.ends {
		dev := e.host.Name()
		near := lab.End{Host: e.host, Name: "eth0", Addrs: []string{under4[i].String() + "/32", hostLinks[i].String() + "/30"}}
		far := lab.End{Host: router, Name: dev, Addrs: []string{routerLinks[i].String() + "/30"}}
		if i == 0 {
			p.wire(near, far)
		} else {
			p.cable(near, far)
		}
		router.Route(under4[i].String()+"/32", dev, hostLinks[i])
		e.host.Route("0.0.0.0/0", "eth0", routerLinks[i])
	}
	router.Addr("lo", routerPublic.String()+"/32")
	router.NAT(lab.NAT{WAN: "lo"}) // makes it track connections for every subject, as home routers do
	p.router = router
}

// buildNAT connects the hosts with an encrypted network between two nodes that NAT separates. They
// reach each other directly.
func (p *plane) buildNAT() error {
	seen := [2]netip.Addr{routerLinks[1], under4[1]} // the router replaces a's address
	if err := p.natNodes(seen); err != nil {
		return err
	}
	return p.crossNAT(withPort(seen, detourPort), withPort(seen, encap.VXLANPort))
}

// meetByDetour lets the nodes begin their sessions.
func (p *plane) meetByDetour(detours [2]netip.AddrPort) error {
	if err := p.tellEach("detour", detours); err != nil {
		return err
	}
	return p.introduce()
}

// crossNAT gives the nodes their sessions, and then a direct path.
func (p *plane) crossNAT(detours, direct [2]netip.AddrPort) error {
	if err := p.meetByDetour(detours); err != nil {
		return err
	}
	for i, e := range p.ends {
		if _, err := p.sessions(e, natNodeIDs[1-i]); err != nil {
			return err
		}
	}
	return p.tellEach("direct", direct)
}

func withPort(addrs [2]netip.Addr, port uint16) [2]netip.AddrPort {
	return [2]netip.AddrPort{netip.AddrPortFrom(addrs[0], port), netip.AddrPortFrom(addrs[1], port)}
}

// buildRelay is like buildNAT, but a third node forwards the packets.
func (p *plane) buildRelay() error {
	if err := p.natNodes(under4); err != nil {
		return err
	}
	if err := p.meetByDetour(withPort(under4, detourPort)); err != nil {
		return err
	}
	relay, err := p.startChild(p.router, childSpec{Switch: p.natSpec(-1, p.sealed[2])})
	if err != nil {
		return err
	}
	p.relay(relay)
	if err := p.introduceTo(relay); err != nil {
		return err
	}
	for i, e := range p.ends {
		to := natNodeIDs[1-i]
		indexes, err := p.sessions(e, to)
		if err != nil {
			return err
		}
		for _, index := range indexes {
			if _, err := relay.ask(fmt.Sprintf("do forward %s %s %s", to, dataPort(under4[i]), index), childTimeout); err != nil {
				return err
			}
			if _, err := e.tools[0].child.ask(fmt.Sprintf("do relay %s %s %s", to, dataPort(routerPublic), index), childTimeout); err != nil {
				return err
			}
		}
	}
	return nil
}

// buildTCPRelay is like buildRelay where no UDP passes: each node has a TLS connection to the relay.
func (p *plane) buildTCPRelay() error {
	if err := p.prepareNAT(); err != nil {
		return err
	}
	relay, err := p.startChild(p.router, childSpec{Relay: p.sealed[2]})
	if err != nil {
		return err
	}
	if err := p.startNATNodes(true); err != nil {
		return err
	}
	p.relay(relay)
	return p.introduce()
}

// introduceTo gives a relay its direct paths to the nodes of both ends.
func (p *plane) introduceTo(relay *child) error {
	for i, e := range p.ends {
		identity, err := e.tools[0].child.ask("do identity", childTimeout)
		if err != nil {
			return err
		}
		for _, command := range []string{"do know " + identity.Text, fmt.Sprintf("do direct %s %s", natNodeIDs[i], dataPort(under4[i]))} {
			if _, err := relay.ask(command, childTimeout); err != nil {
				return err
			}
		}
	}
	return nil
}

// relay makes a child on the router part of the plane, so that its CPU time counts.
func (p *plane) relay(c *child) { p.tool(p.ends[1], c) }

var natNodeIDs = [2]string{"node-a", "node-b"}

func dataPort(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, encap.VXLANPort) }

// natNodes starts the nodes of both ends. seen are the addresses at
// which they reach each other.
func (p *plane) natNodes(seen [2]netip.Addr) error {
	if err := p.prepareNAT(); err != nil {
		return err
	}
	if seen != under4 {
		p.router.NAT(lab.NAT{WAN: p.ends[1].host.Name()})
	}
	return p.startNATNodes(false)
}

// prepareNAT adds the router, whatever the link of other subjects, and issues the certificates of
// both nodes and a relay.
func (p *plane) prepareNAT() (err error) {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	p.addRouter()
	p.alignTCP()
	p.mtu = encap.EncryptedInnerMTU(p.setup.mtu, false)
	p.sealed, err = sealedSpecs(directory.AES256GCM, natNodeIDs[0], natNodeIDs[1], "relay")
	return err
}

func (p *plane) startNATNodes(onlyTCP bool) error {
	for i, e := range p.ends {
		spec := p.natSpec(i, p.sealed[i])
		spec.OnlyTCP = onlyTCP
		if err := p.startSwitch(e, *spec, []*lab.Host{e.host}); err != nil {
			return err
		}
	}
	p.reachInside()
	return nil
}

// natSpec returns the data plane of node i, or of the relay if i is negative.
func (p *plane) natSpec(i int, sealed *sealedSpec) *switchSpec {
	at := routerPublic
	if i >= 0 {
		at = under4[i]
	}
	spec := &switchSpec{
		Underlay: dataPort(at), MTU: encap.EncryptedInnerMTU(p.setup.mtu, false), Workers: p.setup.workers, Subnet: innerSubnet, Sealed: sealed, NAT: true,
		DetourPort: detourPort,
	}
	for j, id := range natNodeIDs {
		spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: inner[j], VTEP: encap.NodeAddr(id), Local: i == j, Owner: id})
	}
	return spec
}

// tellEach tells each node where the other one is.
func (p *plane) tellEach(command string, at [2]netip.AddrPort) error {
	for i, e := range p.ends {
		if _, err := e.tools[0].child.ask(fmt.Sprintf("do %s %s %s", command, natNodeIDs[1-i], at[1-i]), childTimeout); err != nil {
			return err
		}
	}
	return nil
}

// sessions waits for sessions from an end to a node, and returns their indexes. If both nodes began
// one, a second session follows the first.
func (p *plane) sessions(from *end, to string) ([]string, error) {
	last := ""
	for deadline := time.Now().Add(sessionTime); time.Now().Before(deadline); time.Sleep(sessionTime / 20) {
		r, err := from.tools[0].child.ask("do indexes "+to, childTimeout)
		if err != nil || r.Text != "" && r.Text == last {
			return strings.Fields(r.Text), err
		}
		last = r.Text
	}
	return nil, fmt.Errorf("no session with %s", to)
}
