package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/agext/levenshtein"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Name is a name on one network.
type Name struct {
	Name    string
	Network string     // empty: its service is on none
	Service string     // empty: it is a container's, or the service is unknown
	Addr    netip.Addr // may be invalid

	hosts directory.SlotHosts // of the service; may be empty
}

func (n Name) owner() string { return cmp.Or(n.Service, n.Name) }

// NamesOn returns the names in the directories of some networks.
func NamesOn(snaps []*directory.Snapshot) (names []Name) {
	for _, snap := range snaps {
		if snap.Ingress {
			continue
		}
		for _, ep := range snap.Endpoints.All() {
			if ep.Kind != directory.Task || ep.ClientOnly {
				continue
			}
			for _, name := range slices.Concat([]string{ep.Name, shortName(ep.Name)}, ep.TaskAliases, ep.SlotAliases()) {
				names = append(names, Name{Name: name, Network: snap.Name, Service: ep.ServiceName, Addr: ep.Addr})
			}
			for _, name := range append([]string{ep.ServiceName}, ep.Aliases...) {
				names = append(names, Name{Name: name, Network: snap.Name, Service: ep.ServiceName, Addr: ep.VIP})
			}
		}
		for _, h := range snap.SlotHosts {
			names = append(names, Name{Name: h.Service, Network: snap.Name, Service: h.Service, hosts: h})
		}
		for name := range snap.ServiceNames {
			names = append(names, Name{Name: name, Network: snap.Name})
		}
	}
	return names
}

func (e *explainer) isAddress() bool {
	_, err := netip.ParseAddr(e.req.Host)
	return err == nil
}

// host returns the destination in lower case, without the prefixes that select a service's tasks.
func (e *explainer) host() string {
	host := directory.CanonicalName(e.req.Host)
	return strings.TrimPrefix(strings.TrimPrefix(host, "tasks."), "members.")
}

func (e *explainer) isShared(n Name) bool { return slices.Contains(e.Networks, n.Network) }

// namesOfHost returns the entries for the destination, on all networks.
func (e *explainer) namesOfHost() (found []Name) {
	host := e.host()
	addr, _ := netip.ParseAddr(host)
	for _, n := range e.view.Names() {
		if addr.IsValid() && n.Addr == addr || strings.EqualFold(n.Name, host) || strings.EqualFold(n.Name+"."+n.Network, host) {
			found = append(found, n)
		}
	}
	return found
}

// serviceBehindHost returns the service that the destination means on the trace's network, or else the destination.
func (e *explainer) serviceBehindHost() string {
	for _, n := range e.namesOfHost() {
		if n.Network == e.Network && n.Service != "" {
			return n.Service
		}
	}
	return e.host()
}

// serviceOfVacantSlot returns a service if the destination names one of its slots that has no task, otherwise "".
func (e *explainer) serviceOfVacantSlot() string {
	if slices.ContainsFunc(e.namesOfHost(), func(n Name) bool { return n.Network == e.Network }) {
		return ""
	}
	host := strings.TrimSuffix(e.host(), "."+strings.ToLower(e.Network))
	for _, n := range e.view.Names() {
		slots := directory.SlotHosts{Pattern: strings.ToLower(n.Name) + "." + directory.AnySlot}
		if n.Network == e.Network && n.Service != "" && (slots.Has(host) || n.hosts.Has(host)) {
			return n.Service
		}
	}
	return ""
}

// explainUnknown explains a destination that the source does not find on its networks.
func (e *explainer) explainUnknown() {
	found := e.namesOfHost()
	shared := slices.IndexFunc(found, e.isShared)
	var stopped string
	if e.view.Stopped != nil {
		stopped = e.view.Stopped(e.host(), e.Networks)
	}
	switch {
	case shared >= 0:
		e.ok(types.StepNetwork, "both are on network "+found[shared].Network)
		e.fail(types.StepName, fmt.Sprintf("%s exists, but the node of %s has not learned the name", e.req.Host, e.source),
			fmt.Sprintf(`Check that a task of %s runs, and that TCP and UDP 7946 pass between the nodes: "ovnd status" on both`, found[shared].owner()))
	case stopped != "":
		e.fail(types.StepName, fmt.Sprintf("%s has no address, because container %s is not running", e.req.Host, stopped),
			fmt.Sprintf(`See "ovnd container logs %s", and start it`, stopped))
	case len(found) > 0:
		e.failOtherNetwork(found)
	case e.Internal && (e.isAddress() || strings.Contains(e.host(), ".") && len(e.nearest()) == 0):
		e.failInternal()
	case e.Unlisted != nil && e.Unlisted.Enforced() && len(e.nearest()) == 0:
		e.explainUnlisted()
	default:
		e.failNoName()
	}
}

// failOtherNetwork reports a destination that only other networks have.
func (e *explainer) failOtherNetwork(found []Name) {
	theirs, to := networksOf(found), found[0]
	for _, n := range e.view.Names() {
		if n.Name == to.Service && n.Service == to.Service && n.Name != "" && e.isShared(n) {
			e.ok(types.StepNetwork, "both are on network "+n.Network)
			e.fail(types.StepName, fmt.Sprintf("%s means service %s only on %s", e.req.Host, to.Service, networks(theirs)), "Use the name "+to.Service)
			return
		}
	}
	remedy := "Create a network, and add both to it"
	switch {
	case len(theirs) > 0 && e.source.Service != "":
		remedy = fmt.Sprintf(`Add the source to a network of the destination: "ovnd service update --network-add %s %s"`, theirs[0], e.source.Service)
	case len(theirs) > 0:
		remedy = fmt.Sprintf("Connect %s to network %s", e.sourceName(), theirs[0])
	case len(e.Networks) > 0:
		remedy = fmt.Sprintf(`Add the destination to a network of the source: "ovnd service update --network-add %s %s"`, e.Networks[0], to.owner())
	}
	e.fail(types.StepNetwork, fmt.Sprintf("no shared network: %s is on %s, and %s is on %s", e.sourceName(), networks(e.Networks), e.req.Host, networks(theirs)), remedy)
}

func (e *explainer) failNoName() {
	text := fmt.Sprintf("no such name: %s; %s is on %s", e.req.Host, e.sourceName(), networks(e.Networks))
	if e.Resolver != "" {
		text += ", and the name servers outside do not answer"
	}
	remedy := "Check the spelling."
	if near := e.nearest(); len(near) > 0 {
		remedy = "Did you mean " + strings.Join(near, " or ") + "?"
	} else if e.Resolver != "" {
		remedy = "Check the spelling, and the name servers (" + e.Resolver + ")."
	}
	e.fail(types.StepName, text, strings.TrimSpace(remedy+" "+e.view.Limit))
}

// nearest returns the names that the user may have meant: those on the source's networks if there are any.
func (e *explainer) nearest() []string {
	var here, elsewhere []string
	for _, n := range e.view.Names() {
		switch {
		case !resembles(e.host(), strings.ToLower(n.Name)):
		case e.isShared(n):
			here = append(here, n.Name)
		default:
			elsewhere = append(elsewhere, fmt.Sprintf("%s (on %s)", n.Name, networks(networksOf([]Name{n}))))
		}
	}
	if len(here) == 0 {
		here = elsewhere
	}
	slices.Sort(here)
	return firstOf(slices.Compact(here))
}

// resembles reports whether typed is name with a typo, without the prefix of its stack, or with that of its project.
func resembles(typed, name string) bool {
	if name == "" {
		return false
	}
	// One letter in three may be wrong, two at most. Two letters may have changed places.
	distance := levenshtein.Distance(typed, name, nil)
	sameLetters := func() bool {
		return slices.Equal(slices.Sorted(slices.Values([]byte(typed))), slices.Sorted(slices.Values([]byte(name))))
	}
	otherPrefix := strings.HasSuffix(name, "_"+typed) || strings.HasSuffix(typed, "_"+name)
	return distance <= min(max(len(typed)/3, 1), 2) || distance == 2 && sameLetters() || otherPrefix
}

// networksOf returns the sorted names of the entries' networks.
func networksOf(names []Name) (list []string) {
	for _, n := range names {
		if n.Network != "" {
			list = append(list, n.Network)
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}
