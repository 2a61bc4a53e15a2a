package resolver

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// service answers a question about _PORT._PROTO.NAME. It returns nil if NAME is not a
// service. The answer is empty for types other than SRV, and for ports that the service
// does not publish.
func (c *client) service(q *query, networks []*index) *dns.Msg {
	port, proto, name, ok := splitSRV(q.name)
	if !ok {
		return nil
	}
	r, on := find(networks, name)
	if !mayLearn(networks, name) {
		r, on = c.atHome(networks, name, r, on)
	}
	if r == nil || len(r.services)+len(r.tasks) == 0 {
		return nil
	}
	reply := q.reply()
	if q.q.Qtype == dns.TypeSRV || q.q.Qtype == dns.TypeANY {
		asked := q.q.Name[len(q.q.Name)-len(name)-1:] // with the client's upper and lower case
		for i, svc := range slices.Concat(r.services, r.tasks) {
			for _, p := range matching(c.publishedPorts(svc, on), port[1:], proto[1:]) {
				c.addService(q, reply, svc, p, i >= len(r.services), asked, on)
			}
		}
	}
	return withSOA(reply, on.snap.Version)
}

// splitSRV splits _PORT._PROTO.NAME. ok is false for other names.
func splitSRV(full string) (port, proto, name string, ok bool) {
	port, rest, _ := strings.Cut(full, ".")
	proto, name, ok = strings.Cut(rest, ".")
	return port, proto, name, ok && strings.HasPrefix(port, "_") && strings.HasPrefix(proto, "_")
}

// publishedPorts returns the ports that a service of a network publishes in ingress mode.
func (c *client) publishedPorts(svc *directory.Service, on *index) []directory.Port {
	for _, snap := range c.s.indexes.store.Load().Networks() {
		if published := snap.Services.At(svc.ID); snap.Ingress && published != nil {
			return published.Ports
		}
	}
	return on.snap.ServicePorts[svc.Name]
}

// matching returns the ports with that name or target number, and that protocol.
func matching(ports []directory.Port, name, proto string) (out []directory.Port) {
	for _, p := range ports {
		named := strings.EqualFold(p.Name, name) || strconv.Itoa(int(p.Target)) == name
		if named && p.Protocol.String() == proto {
			out = append(out, p)
		}
	}
	return out
}

// addService adds the records for one port: one for the VIP, with the requested name,
// or one for each task.
func (c *client) addService(q *query, reply *dns.Msg, svc *directory.Service, p directory.Port, tasks bool, asked string, on *index) {
	if svc.VIP.IsValid() && !tasks {
		addTarget(reply, asked, p.Target, svc.VIP)
		return
	}
	for i, ep := range shuffled(svc.Backends) {
		if target, ok := c.nameOf(ep.Addr, on); ok && i < q.maxRecords() {
			addTarget(reply, target, p.Target, ep.Addr)
			on.snap.Answers.Note(ep)
		}
	}
}

// addTarget adds a SRV record and the address of its target.
func addTarget(reply *dns.Msg, target string, port uint16, addr netip.Addr) {
	reply.Answer = append(reply.Answer, &dns.SRV{
		Hdr:  dns.RR_Header{Name: reply.Question[0].Name, Rrtype: dns.TypeSRV, Class: dns.ClassINET, Ttl: ttl},
		Port: port, Target: target,
	})
	reply.Extra = append(reply.Extra, addressRecords(target, dns.TypeANY, []netip.Addr{addr}, 1)...)
}
