package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// port returns the destination's port as the user writes it.
func (e *explainer) port() string { return portText(e.req.Protocol, e.req.Port) }

func portText(protocol string, port uint16) string {
	if protocol == "udp" {
		return strconv.Itoa(int(port)) + "/udp"
	}
	return strconv.Itoa(int(port))
}

// fails reports whether an attempt shows a failure. Silence does not for UDP.
func (e *explainer) fails(a Attempt) bool {
	silentUDP := a.Outcome == Silent && e.req.Protocol == "udp"
	return a.Outcome != Answered && !silentUDP
}

func (e *explainer) explainPort(ctx context.Context) {
	failing := slices.IndexFunc(e.Attempts, e.fails)
	silent := slices.IndexFunc(e.Attempts, func(a Attempt) bool { return a.Outcome == Silent })
	switch {
	case failing >= 0:
		cause, remedy := e.whyClosed(ctx, e.Attempts[failing])
		e.fail(types.StepPort, cause+e.othersWork(), remedy)
	case e.VIP != nil && e.fails(*e.VIP):
		e.fail(types.StepPort, fmt.Sprintf("the tasks accept port %s, but the virtual address %s does not (%s)", e.port(), e.VIP.Addr, cmp.Or(e.VIP.Detail, string(e.VIP.Outcome))),
			`See the drops in "ovnd status" on the node of `+shortName(e.source.Name))
	case silent >= 0:
		e.explainSilentUDP(ctx, e.Attempts[silent])
	case len(e.Attempts) > 1:
		e.ok(types.StepPort, "all of them answer on port "+e.port())
	default:
		e.ok(types.StepPort, fmt.Sprintf("%s answers on port %s", e.Attempts[0].shortName(), e.port()))
	}
}

// whyClosed explains a failed attempt whose packets have reached the destination's node.
func (e *explainer) whyClosed(ctx context.Context, a Attempt) (cause, remedy string) {
	symptom := fmt.Sprintf("%s refuses port %s", a, e.port())
	switch a.Outcome {
	case Silent:
		symptom = fmt.Sprintf("%s does not answer on port %s", a, e.port())
	case Failed:
		symptom = fmt.Sprintf("the connection to port %s of %s fails (%s)", e.port(), a, a.Detail)
	default:
	}
	ports, err := e.view.OpenPorts(ctx, e.NetworkID, a)
	switch {
	case strings.HasSuffix(a.Name, directory.GuestSuffix):
		return symptom, "A guest serves only the ports that it was given. " + e.declareForSidecar()
	case err != nil:
		return fmt.Sprintf("%s, and its open ports are unknown: %v", symptom, err), "Check the port, and that the server listens on 0.0.0.0 and not only on its loopback address"
	case !e.listens(ports, a):
		return e.whyNotListening(ports, a)
	case a.Outcome == Refused:
		return symptom + ", although a server listens there", `Check that the server accepts this IP version, that the task has no firewall of its own, and the warnings in "ovnd status" on its node`
	}
	return symptom + ", although a server listens there", "Check that the server accepts its connections: its backlog may be full"
}

// explainSilentUDP judges by the open ports, because few servers answer an empty datagram.
func (e *explainer) explainSilentUDP(ctx context.Context, a Attempt) {
	ports, err := e.view.OpenPorts(ctx, e.NetworkID, a)
	switch {
	case err != nil:
		e.warn(types.StepPort, fmt.Sprintf("%s neither answers nor refuses a datagram to port %s, and its open ports are unknown: %v", a, e.port(), err), "")
	case e.listens(ports, a):
		e.ok(types.StepPort, fmt.Sprintf("%s listens on port %s, and has not refused a datagram", a.shortName(), e.port()))
	default:
		cause, remedy := e.whyNotListening(ports, a)
		e.fail(types.StepPort, cause+e.othersWork(), remedy)
	}
}

func (e *explainer) listens(ports Ports, a Attempt) bool {
	return slices.ContainsFunc(listeners.At(ports.Sockets, e.req.Protocol, e.req.Port), func(s listeners.Socket) bool { return accepts(s, a.Addr) })
}

// accepts reports whether a socket gets packets to an address. The wildcard of IPv6 usually includes IPv4.
func accepts(s listeners.Socket, to netip.Addr) bool {
	bound := s.Addr.Addr()
	anyIPv4 := bound == netip.IPv4Unspecified() && to.Is4()
	return bound == to || bound == netip.IPv6Unspecified() || anyIPv4
}

func (e *explainer) whyNotListening(ports Ports, a Attempt) (cause, remedy string) {
	sockets := listeners.At(ports.Sockets, e.req.Protocol, e.req.Port)
	bound := make([]netip.AddrPort, len(sockets))
	for i, s := range sockets {
		bound[i] = s.Addr
	}
	wildcard := "0.0.0.0"
	if a.Addr.Is6() {
		wildcard = "::"
	}
	switch {
	case slices.ContainsFunc(bound, func(b netip.AddrPort) bool { return !b.Addr().IsLoopback() }):
		return fmt.Sprintf("%s listens on %s, but not on %s, its address on network %s", a, list(texts(bound)), a.Addr, e.Network), "Make the server listen on " + wildcard
	case len(bound) > 0:
		return fmt.Sprintf("%s listens only on its own loopback address, %s", a, list(texts(bound))), "Make the server listen on " + wildcard
	}
	cause, remedy = fmt.Sprintf("port %s of %s is closed, and it has no open port", e.port(), a), "Check that its server has started"
	if open := openPorts(ports, a.Addr); open != "" {
		cause, remedy = fmt.Sprintf("port %s of %s is closed; open: %s", e.port(), a, open), "Use an open port, or make the server listen on this one"
	}
	switch {
	case ports.WithoutTUN && ports.Sidecar:
		remedy = e.declareForSidecar()
	case ports.WithoutTUN:
		remedy = fmt.Sprintf("The task has no TUN device: declare the port with --env PORT=%[1]d or --publish, and make the server listen on $PORT_%[1]d", e.req.Port)
	}
	return cause, remedy
}

func (e *explainer) declareForSidecar() string {
	return fmt.Sprintf(`A sidecar's service has to declare the port, as with "ovnd service update --env-add PORTS=%s SERVICE", and its application has to listen on localhost`, e.port())
}

// openPorts lists the ports that are open at an address: those of TCP, then those of UDP.
func openPorts(ports Ports, at netip.Addr) string {
	sockets := slices.SortedFunc(slices.Values(ports.Sockets), func(a, b listeners.Socket) int {
		return cmp.Or(strings.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Addr.Port(), b.Addr.Port()))
	})
	var open []string
	for _, s := range sockets {
		if accepts(s, at) {
			open = append(open, portText(s.Protocol, s.Addr.Port()))
		}
	}
	return printable.FirstNames(slices.Compact(open), maxChoices)
}

// explainOutsidePort explains the best attempt at an address outside the source's networks.
func (e *explainer) explainOutsidePort(a Attempt) {
	where := fmt.Sprintf("%s, outside the source's networks,", a.Addr)
	if a.Addr.IsLoopback() {
		where = fmt.Sprintf("%s, the loopback address of %s itself,", a.Addr, shortName(e.source.Name))
	}
	switch {
	case a.Outcome == Answered:
		e.ok(types.StepPort, fmt.Sprintf("%s answers on port %s", where, e.port()))
	case a.Outcome == Refused:
		e.fail(types.StepPort, fmt.Sprintf("%s refuses port %s", where, e.port()), "Check the address and the port, and that the server runs")
	case !e.fails(a):
		e.warn(types.StepPort, fmt.Sprintf("%s neither answers nor refuses a datagram to port %s", where, e.port()), "")
	default:
		e.fail(types.StepPath, fmt.Sprintf("%s cannot be reached on port %s: %s", where, e.port(), cmp.Or(a.Detail, noAnswer)),
			strings.TrimSpace("Check the address, the routes of the source's machine, and firewalls. "+e.view.Limit))
	}
}
