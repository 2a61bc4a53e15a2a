package dataplane

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// showsClients returns a sandbox that sees the clients of its published ports. 10.0.0.20 is their load balancer.
func (r *rig) showsClients() *lan.Host {
	r.announce("10.0.0.20", directory.Endpoint{NamesClients: true})
	return r.host(lan.Profile{Ingress: ipOf("10.0.0.2"), ShowClient: func(_ uint8, client netip.Addr, server netip.AddrPort) (_, _ netip.Addr) {
		return clientaddr.View{}.Show(client), server.Addr()
	}})
}

// nameClient makes n2 send a datagram in the name of a client.
func (r *rig) nameClient(from string) {
	frame := buildFrame("udp " + from + " > 10.0.0.2:80")
	header, ip := slices.Clone(frame[:encap.EthernetHeaderLen]), frame[encap.EthernetHeaderLen:]
	r.arrive("n2", inVXLAN(clientaddr.AppendOption(header, ip, clientaddr.NewOption(endOf("198.51.100.9:5555")))))
}

const fromClient, toClient = "udp 198.51.100.9:5555 > 10.0.0.2:80", "udp 10.0.0.2:80 > 198.51.100.9:5555"

func TestClientsUseTheDefaultRoute(t *testing.T) {
	for name, addDefault := range map[string]func(*rig, *lan.Host) *Port{
		"device on the gateway bridge": func(r *rig, host *lan.Host) *Port {
			return r.port("default", "172.18.0.5", PortConfig{NetworkID: "star", Host: host})
		},
		"NAT port": func(r *rig, host *lan.Host) *Port { return r.portBehind(r.natPort(host, nil), "default", "10.0.0.3") },
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				r.star()
				host := r.showsClients()
				r.port("ingress", "10.0.0.2", PortConfig{Host: host})
				p := addDefault(r, host)
				p.SetDefault()
				r.nameClient("10.0.0.20:40000")
				r.send(p, toClient)
				r.receive("n2", udpIn)
				r.expect("default: "+fromClient, "n2: udp 10.0.0.2:80 > 10.0.0.20:40000", "ingress: "+udpIn)
				r.send(p, toClient+" 1500") // the default route may have a larger MTU
				r.expect("drop too_big 1", "default: icmp/3/4 198.51.100.9 > 10.0.0.2")
				withoutDF := encap.IPv4(build(toClient + " 1500"))
				withoutDF[6] = 0
				withoutDF.UpdateChecksum()
				r.sendSuper(p, withMeta(withoutDF))
				r.expect("n2: fragment 0+1424 10.0.0.2 > 10.0.0.20", "n2: fragment 1424+56 10.0.0.2 > 10.0.0.20")
				p.Close()
				r.nameClient("10.0.0.20:40000")
				r.expect("ingress: " + fromClient)
			})
		})
	}
}

func TestOnlyLoadBalancersNameClients(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.port("ingress", "10.0.0.2", PortConfig{Host: r.showsClients()})
		r.announce("10.0.0.21", directory.Endpoint{})
		tap := r.tap(TapConfig{})
		for _, from := range []string{"10.0.0.20:17999", "10.0.0.21:40000", "10.0.0.22:40000"} {
			r.nameClient(from)
			r.expect("drop spoofed_source 1")
			tap("ingress in udp " + from + " > 10.0.0.2:80 spoofed_source")
		}
	})
}

func TestClientsOfDockerAppearAsStandIn(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const asked, shown = "udp 10.0.0.21:40000 > 10.0.0.2:80", "udp 192.88.99.2:40000 > 10.0.0.2:80"
		p := r.port("ingress", "10.0.0.2", PortConfig{Host: r.showsClients()})
		r.announce("10.0.0.21", directory.Endpoint{})
		r.announce("10.0.0.22", directory.Endpoint{ServiceID: "neighbour"})
		r.announce("10.0.0.2", directory.Endpoint{ClientAddress: directory.ClientAddressKeep})
		r.receive("n2", asked)
		r.expect("ingress: " + asked) // n2 is no Docker node yet

		r.change(func(s *directory.Snapshot) { s.Peers[n2] = "5cd547ec3efb" })
		r.announce("10.0.0.2", directory.Endpoint{ClientAddress: directory.ClientAddressNode})
		r.receive("n2", asked)
		r.expect("ingress: " + asked)

		r.announce("10.0.0.2", directory.Endpoint{ClientAddress: directory.ClientAddressKeep})
		for range 2 {
			r.receive("n2", asked)
			r.send(p, "udp 10.0.0.2:80 > 192.88.99.2:40000")
			r.expect("ingress: "+shown, "n2: udp 10.0.0.2:80 > 10.0.0.21:40000")
		}
		r.receive("n2", "udp 10.0.0.22:40000 > 10.0.0.2:80")
		r.expect("ingress: udp 10.0.0.22:40000 > 10.0.0.2:80")
	})
}

func TestEndOfClientsFlow(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const asked, answer = "udp 198.51.100.9:5555 > 172.18.0.5:80", "udp 172.18.0.5:80 > 198.51.100.9:5555"
		hub, host := r.star(), r.showsClients()
		ingress, p := r.port("ingress", "10.0.0.2", PortConfig{Host: host}), r.port("default", "172.18.0.5", PortConfig{NetworkID: "star", Host: host})
		r.nameClient("10.0.0.20:40000")
		r.send(hub, asked) // the client turns to a port in host mode
		r.send(p, answer)
		r.expect("default: "+fromClient, "default: "+asked, "hub: "+answer)

		r.nameClient("10.0.0.20:40000")
		ingress.Close()
		r.send(p, answer)
		r.expect("default: "+fromClient, "hub: "+answer)
	})
}
