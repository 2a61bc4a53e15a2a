package dataplane

import (
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/internal/clientnat"
	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

/* Clients of published ports

A task that sees a client's own address (package clientnat) answers by its default route. So the client's packets arrive
at that route's device too, or a strict reverse path filter would drop them. Both directions still count as packets of
the task's port on the ingress network, whose rules and meter see the load balancer, as they do without NAT. */

// A clientNAT is shared by the ports of a sandbox with published ports.
type clientNAT struct {
	*clientnat.Table
	ingress, gateway atomic.Pointer[Port] // each nil until it is added
}

// shareClientNATLocked gives a new port the clientNAT of its sandbox, if that has published ports.
func (s *Switch) shareClientNATLocked(p *Port) {
	host := p.cfg.Host.Profile()
	if host.ShowClient == nil {
		return
	}
	if i := slices.IndexFunc(s.ports, func(o *Port) bool { return o != nil && o.clients != nil && o.cfg.Host == p.cfg.Host }); i >= 0 {
		p.clients = s.ports[i].clients
	} else {
		p.clients = &clientNAT{Table: clientnat.New(host.Ingress, host.ShowClient, s.FlowFile())}
	}
	if p.has(host.Ingress) {
		p.clients.ingress.Store(p)
	} else if n := s.table.Load().networks[p.cfg.NetworkID]; n != nil && n.star {
		p.clients.gateway.Store(p)
	}
}

// servesClients reports whether p is the port at which its sandbox gets the clients of published ports.
func (p *Port) servesClients() bool { return p.clients != nil && p.clients.ingress.Load() == p }

// namesClients reports whether a source on the port's network is a load balancer that has dialed for a published port.
// Docker's nodes and the NAT of proxied VIPs pass on the options that clients have written.
func (p *Port) namesClients(src netip.AddrPort) bool {
	e := p.sw.entryOf(p)
	if e == nil || e.net == nil || src.Port() < clientaddr.FirstOptionPort { // the NAT of proxied VIPs has the lower ports
		return false
	}
	ep := e.net.snap.Endpoints.At(src.Addr())
	return ep != nil && ep.NamesClients
}

// hidesClients reports whether a source on the port's network is the load balancer of a Docker node, and the port's task
// has ovnd.client-address=keep. That balancer names no client, and its own address is private.
func (p *Port) hidesClients(src netip.Addr) bool {
	e := p.sw.entryOf(p)
	if e == nil || e.net == nil {
		return false
	}
	from := e.net.snap.Endpoints.At(src)
	if from == nil || from.ServiceID != "" || !e.net.vteps[from.VTEP].docker {
		return false
	}
	own := e.net.snap.Endpoints.At(p.cfg.Host.Profile().Ingress)
	return own != nil && own.ClientAddress == directory.ClientAddressKeep
}

// showClient is the end of deviceFor at the port that serves clients. Packets without NAT go to the device own.
func (w *portWriter) showClient(own device, frame []byte, packets int) (device, []byte) {
	switch shown, err := w.clients.In(frame, w.namesClients, w.hidesClients); {
	case err != nil:
		w.count(err, packets, 0)
		w.tap(err, frame)
		return own, nil
	case shown != nil:
		return w.defaultDevice(), shown
	}
	return own, frame
}

// defaultDevice returns the device that has the default route of the port's sandbox.
func (w *portWriter) defaultDevice() device {
	p := cmp.Or(w.clients.gateway.Load(), w.Port)
	if p.masquerade != nil {
		p = cmp.Or(p.masquerade.defaultPort.Load(), w.Port)
	}
	e := w.sw.entryOf(p)
	if e == nil || e.net == nil {
		return device{portWriter: w}
	}
	return device{&p.writers[w.shard], ether.Addrs{Dst: *p.deviceMAC.Load(), Src: e.net.gatewayMAC}}
}

// divertAnswer moves a packet for a client to its sandbox's port on the ingress network, and reports whether it has.
func (p *packet) divertAnswer() bool {
	if p.client = p.port.clients.Answered(p.frame); p.client == nil {
		return false
	}
	p.net = nil // drops it, if a restarted node has not added that port yet
	if to := p.port.clients.ingress.Load(); to != nil {
		if e := to.sw.entryOf(to); e != nil {
			p.port, p.net, p.src, p.macs = to, e.net, to.cfg.MAC, ether.Addrs{}
		}
	}
	return true
}
