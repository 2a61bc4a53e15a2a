package bench

import (
	"cmp"
	"net/netip"
	"os"
	"slices"
	"strconv"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// buildOvnd connects the hosts with a data plane of ovnd on each.
func (p *plane) buildOvnd() error {
	if err := p.startSwitches(encap.InnerMTU(p.setup.mtu, p.setup.ipv6), func(int, *switchSpec) {}); err != nil {
		return err
	}
	p.reachInside()
	return nil
}

// buildEthernet is buildOvnd with TAP devices.
func (p *plane) buildEthernet() error {
	p.ethernet = true
	return p.buildOvnd()
}

// startSwitches links the hosts and starts a data plane on each. change adapts the specification of a
// side. One without a local endpoint gets no device.
func (p *plane) startSwitches(mtu int, change func(side int, spec *switchSpec)) error {
	p.link()
	p.mtu = mtu
	under := p.setup.under()
	for i, e := range p.ends {
		spec := switchSpec{Underlay: netip.AddrPortFrom(under[i], encap.VXLANPort), MTU: mtu, Workers: p.setup.workers, Subnet: innerSubnet}
		for j := range p.ends {
			spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: inner[j], VTEP: under[j], Local: i == j})
		}
		change(i, &spec)
		taps := append([]*lab.Host{e.host}, e.others...)
		if !spec.Endpoints[i].Local {
			taps = nil
		}
		if err := p.startSwitch(e, spec, taps); err != nil {
			return err
		}
	}
	return nil
}

// buildChaCha and buildAES connect the hosts with an encrypted network.
func (p *plane) buildChaCha() error { return p.buildSealed(directory.ChaCha20Poly1305) }
func (p *plane) buildAES() error    { return p.buildSealed(directory.AES256GCM) }

func (p *plane) buildSealed(cipher directory.Cipher) error {
	p.reachInside()
	return p.startSealed(cipher, func(int, *switchSpec) {})
}

// startSealed is startSwitches for an encrypted network.
func (p *plane) startSealed(cipher directory.Cipher, change func(side int, spec *switchSpec)) error {
	sealed, err := sealedSpecs(cipher, natNodeIDs[:]...)
	if err != nil {
		return err
	}
	err = p.startSwitches(encap.EncryptedInnerMTU(p.setup.mtu, p.setup.ipv6), func(side int, spec *switchSpec) {
		change(side, spec)
		spec.Sealed = sealed[side]
		for j, id := range natNodeIDs {
			spec.Endpoints[j].Owner = id
		}
	})
	if err != nil {
		return err
	}
	return p.introduce()
}

// introduce exchanges the nodes' identities, which is otherwise done by gossip.
func (p *plane) introduce() error {
	var identities [2]string
	for i, e := range p.ends {
		r, err := e.tools[0].child.ask("do identity", childTimeout)
		if err != nil {
			return err
		}
		identities[i] = r.Text
	}
	for i, e := range p.ends {
		if _, err := e.tools[0].child.ask("do meet "+identities[1-i], childTimeout); err != nil {
			return err
		}
	}
	return nil
}

// buildLocal connects the hosts with one data plane that has a TUN device on each.
func (p *plane) buildLocal() error { return p.oneNode(nil) }

// buildVIP is buildLocal with a balancer that selects the backend of each
// connection.
func (p *plane) buildVIP() error { return p.byVIP(directory.Direct) }

// buildProxiedVIP is buildVIP with a balancer that ends connections and opens
// others to the backend.
func (p *plane) buildProxiedVIP() error { return p.byVIP(directory.Proxied) }

func (p *plane) byVIP(way directory.Way) error {
	if err := p.oneNode(&vipSpec{VIP: innerVIP, Balancer: innerLB, Backend: inner[1], Way: way}); err != nil {
		return err
	}
	p.ends[0].addr = netip.AddrPort{} // it has no VIP of its own
	p.ends[1].bind = p.ends[1].addr
	p.ends[1].addr = netip.AddrPortFrom(innerVIP, sinkPort)
	p.noICMP = true // the balancer answers echo requests itself
	return nil
}

// buildPublished lets programs on host a reach b, a sandbox of the node on a, through
// published ports.
func (p *plane) buildPublished() error {
	p.proxied = true
	if err := p.oneNode(&vipSpec{VIP: innerVIP, Balancer: innerLB, Backend: inner[1], Way: directory.Proxied, Published: true}); err != nil {
		return err
	}
	p.reachPublished()
	return nil
}

// buildFarPublished lets programs on host a reach a task of the node on b, through published ports
// of the node on a. As in a swarm, the ingress network is encrypted.
func (p *plane) buildFarPublished() error { return p.publishFar(false) }

// buildKeptClients is buildFarPublished for a service with ovnd.client-address=keep.
func (p *plane) buildKeptClients() error { return p.publishFar(true) }

func (p *plane) publishFar(keepClients bool) error {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	p.proxied = true
	node := p.setup.under()[0]
	err := p.startSealed(directory.AES256GCM, func(side int, spec *switchSpec) {
		spec.Endpoints[0], spec.KeepClients = switchEndpoint{Addr: innerLB, VTEP: node}, keepClients
		if side == 0 {
			spec.VIP = &vipSpec{VIP: innerVIP, Balancer: innerLB, VTEP: node, Backend: inner[1], Way: directory.Proxied, Published: true}
		}
	})
	p.reachInside()
	p.reachPublished()
	return err
}

// reachPublished replaces the address of b's sink by that of the published ports on a.
func (p *plane) reachPublished() {
	p.ends[0].addr = netip.AddrPort{} // a itself publishes no ports
	p.ends[1].bind = p.ends[1].addr
	p.ends[1].addr = netip.AddrPortFrom(loopback, sinkPort)
	p.noICMP = true
}

func (p *plane) oneNode(vip *vipSpec) error {
	p.mtu = encap.InnerMTU(p.setup.mtu, false)
	loopback := netip.MustParseAddr("127.0.0.1")
	spec := switchSpec{
		Underlay: netip.AddrPortFrom(loopback, encap.VXLANPort), MTU: p.mtu, Workers: p.setup.workers, Subnet: innerSubnet, VIP: vip,
	}
	if vip != nil && vip.Way == directory.Proxied {
		spec.Sockets = vip.Backend
	}
	hosts := make([]*lab.Host, 0, len(p.ends))
	for i, e := range p.ends {
		spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: inner[i], VTEP: loopback, Local: true})
		hosts = append(hosts, e.host)
	}
	p.reachInside()
	return p.startSwitch(p.ends[0], spec, hosts)
}

// buildEgress connects a sandbox to host b through a node on host a. The node's
// gateway opens the connections from there, as slirp4netns and pasta do.
func (p *plane) buildEgress() error { return p.egressWith(netip.Addr{}) }

func (p *plane) egressWith(listedSink netip.Addr) error {
	sandbox, err := p.behindA(model.GatewayMTU)
	if err != nil {
		return err
	}
	spec := switchSpec{
		Underlay: netip.AddrPortFrom(p.setup.under()[0], encap.VXLANPort), MTU: p.mtu, Workers: p.setup.workers,
		Subnet: innerSubnet, Gateway: innerGateway, ListedSink: listedSink,
		Endpoints: []switchEndpoint{{Addr: inner[0], VTEP: p.setup.under()[0], Local: true}},
	}
	node := p.ends[0]
	if err := p.startSwitch(node, spec, []*lab.Host{sandbox}); err != nil {
		return err
	}
	sandbox.Route("0.0.0.0/0", "ov0", innerGateway)
	p.moveSource(sandbox)
	return nil
}

// buildEgress6 is buildEgress with IPv6 on both sides of the gateway.
func (p *plane) buildEgress6() error {
	if err := p.buildEgress(); err != nil {
		return err
	}
	sandbox := p.ends[0].host
	sandbox.Addr("ov0", ip6.PrefixOnBridge(netip.PrefixFrom(inner[0], innerSubnet.Bits())).String())
	sandbox.Route("::/0", "ov0", ip6.OnBridge(innerGateway))
	p.ends[1].addr = netip.AddrPortFrom(under6[1], sinkPort)
	return nil
}

// behindA links the hosts and returns a third one, which is to reach b through a
// program on a. mtu is that of the device between the two.
func (p *plane) behindA(mtu int) (*lab.Host, error) {
	if p.setup.ipv6 {
		return nil, errIPv4Only
	}
	p.link()
	p.mtu, p.proxied = mtu, true
	p.noICMP = true // whether ping works depends on the machine's settings
	under := p.setup.under()
	p.ends[0].host.Route("0.0.0.0/0", "eth0", under[1])
	p.ends[1].addr = netip.AddrPortFrom(under[1], sinkPort)
	return p.lab.Host("sandbox"), nil
}

// moveSource makes sandbox the source's host. It cannot be reached from b.
func (p *plane) moveSource(sandbox *lab.Host) {
	p.alignTCP() // while the host of the gateway is still an end
	p.ends[0].host = sandbox
}

// startSwitch starts a data plane at an end, with a TUN device on each of the hosts
// in taps. Their order is that of the local endpoints in spec.
func (p *plane) startSwitch(e *end, spec switchSpec, taps []*lab.Host) error {
	var addrs []netip.Addr
	for _, ep := range spec.Endpoints {
		if ep.Local {
			addrs = append(addrs, ep.Addr)
		}
	}
	spec.Workers = cmp.Or(spec.Workers, dataplane.DefaultWorkers())
	spec.Queues = spec.Workers
	byHost, err := p.taps(spec.Queues, taps, addrs)
	var files []*os.File
	for _, queues := range byHost {
		files = append(files, queues...)
	}
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	if err != nil {
		return err
	}
	if spec.Sockets.IsValid() {
		at := taps[slices.Index(addrs, spec.Sockets)]
		f, err := handSockets(at)
		if err != nil {
			return err
		}
		files = append(files, f)
	}
	if !p.noFlows && spec.Guest == nil {
		spec.Flows = "/proc/self/fd/" + strconv.Itoa(firstFile+len(files))
		files = append(files, p.lab.MemDir())
	}
	c, err := p.startChild(e.host, childSpec{Switch: &spec}, files...)
	if err != nil {
		return err
	}
	p.tool(e, c)
	return nil
}
