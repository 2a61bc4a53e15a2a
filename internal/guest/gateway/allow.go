package gateway

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// This file has invitations for single ports.

// maxGrants limits the ports and ranges of one invitation.
const maxGrants = 256

// A grant lets guests reach some ports of a service. Its text form is SERVICE:PORTS.
type grant struct {
	service string
	ports   policy.Ports
}

func (g grant) String() string { return g.service + ":" + g.ports.String() }

// MarshalText implements [encoding.TextMarshaler].
func (g grant) MarshalText() ([]byte, error) { return []byte(g.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler].
func (g *grant) UnmarshalText(text []byte) (err error) {
	service, ports, ok := strings.Cut(strings.TrimSpace(string(text)), ":")
	if !ok || service == "" {
		return fmt.Errorf("want SERVICE:PORT, such as web:80 or %s:all", service)
	}
	g.service = service
	g.ports, err = policy.ParsePorts(ports)
	return err
}

// storedInvitation is an invitation as raft has it. One with grants keeps its networks in another field:
// a manager that knows no grants then admits its guests to no network.
type storedInvitation struct {
	*plainInvitation
	AllowOn []string `json:",omitempty"`
}

type plainInvitation invitation

// MarshalJSON implements [json.Marshaler].
func (i invitation) MarshalJSON() ([]byte, error) {
	stored := storedInvitation{plainInvitation: (*plainInvitation)(&i)}
	if i.limited() {
		stored.AllowOn, i.Networks = i.Networks, nil
	}
	return json.Marshal(stored)
}

// UnmarshalJSON implements [json.Unmarshaler].
func (i *invitation) UnmarshalJSON(data []byte) error {
	stored := storedInvitation{plainInvitation: (*plainInvitation)(i)}
	err := json.Unmarshal(data, &stored)
	if i.limited() {
		i.Networks = stored.AllowOn
	}
	return err
}

// limited reports whether the invitation is for single ports.
func (i *invitation) limited() bool { return len(i.Allow) > 0 }

// addGrants looks the services of some grants up on the invitation's networks.
func (i *invitation) addGrants(texts []string, o *model.Outline) error {
	if len(texts) > maxGrants {
		return invalid("--allow: an invitation can have at most %d ports or ranges", maxGrants)
	}
	for _, text := range texts {
		var g grant
		if err := g.UnmarshalText([]byte(text)); err != nil {
			return invalid("--allow %q: %v", text, err)
		}
		s, err := i.serviceFor("--allow", g.service, o)
		if err != nil {
			return err
		}
		g.service = s.Name
		if !slices.Contains(i.Allow, g) {
			i.Allow = append(i.Allow, g)
		}
	}
	return nil
}

// grantTexts returns the grants as users write them.
func (i *invitation) grantTexts() (texts []string) {
	for _, g := range i.Allow {
		texts = append(texts, g.String())
	}
	return texts
}

// allows reports whether the invitation lets guests open a flow on the network of snap, which may be nil.
func (i *invitation) allows(snap *directory.Snapshot, q firewall.Query) bool {
	service := serviceAt(snap, q.Remote.Addr())
	return !i.limited() || slices.ContainsFunc(i.Allow, func(g grant) bool {
		portMatches := q.AnyPort || g.ports.Contains(q.Protocol, q.Remote.Port())
		return strings.EqualFold(g.service, service) && portMatches
	})
}

// serviceAt returns the name of the service that has an address, or "".
func serviceAt(snap *directory.Snapshot, addr netip.Addr) string {
	if snap == nil {
		return ""
	}
	if ep := snap.Endpoints.At(addr); ep != nil {
		return ep.ServiceName
	}
	if s := snap.VIPs.At(addr); s != nil {
		return s.Name
	}
	return ""
}

// sees reports whether the invitation's guests may learn of a service; "" stands for what belongs to none.
func (i *invitation) sees(service string) bool {
	return !i.limited() || containsFold(i.Replace, service) || containsFold(i.Services, service) ||
		slices.ContainsFunc(i.Allow, func(g grant) bool { return strings.EqualFold(g.service, service) })
}

// seenOutline returns the outline with only those services that the invitation's guests may learn of.
func (i *invitation) seenOutline(o *model.Outline) *model.Outline {
	seen := *o
	seen.Services = slices.DeleteFunc(slices.Clone(o.Services), func(s model.ServiceOutline) bool { return !i.sees(s.Name) })
	return &seen
}

// seesSameAs reports whether the guests of two invitations see and reach the same.
func (i *invitation) seesSameAs(o *invitation) bool {
	return slices.Equal(i.Networks, o.Networks) && slices.Equal(i.Allow, o.Allow) && slices.Equal(i.Replace, o.Replace) && slices.Equal(i.Services, o.Services)
}

// seenService returns a service that the invitation's guests may learn of, with the ports that they may reach.
func (i *invitation) seenService(s wire.Service) wire.Service {
	if i.limited() && !containsFold(i.Replace, s.Name) {
		s.TCP, s.UDP = i.seenPorts(s.Name, directory.TCP, s.TCP), i.seenPorts(s.Name, directory.UDP, s.UDP)
		s.Ingress = slices.DeleteFunc(slices.Clone(s.Ingress), func(p wire.IngressPort) bool {
			return !slices.Contains(i.seenPorts(s.Name, directory.Protocol(p.Protocol), []uint16{p.Target}), p.Target)
		})
	}
	return s
}

// seenPorts returns the single ports that the invitation names, and those declared ones that lie in its ranges.
func (i *invitation) seenPorts(service string, protocol directory.Protocol, declared []uint16) (ports []uint16) {
	for _, g := range i.Allow {
		if !strings.EqualFold(g.service, service) {
			continue
		}
		candidates := declared
		if g.ports.First == g.ports.Last && g.ports.First != 0 {
			candidates = []uint16{g.ports.First}
		}
		for _, port := range candidates {
			if g.ports.Contains(protocol.Number(), port) {
				ports = append(ports, port)
			}
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// managersFor returns the addresses of the managers that can serve the invitation's guests.
func (i *invitation) managersFor(o *model.Outline) (addrs []string) {
	for _, m := range o.Managers {
		needsOvnd := i.limited() || len(i.Services) > 0
		if m.Addr != "" && (!m.IsDocker || !needsOvnd) {
			addrs = append(addrs, m.Addr)
		}
	}
	return addrs
}
