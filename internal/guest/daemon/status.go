package daemon

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
)

// Describe fills in what a guest knows about itself, and puts its warnings first. It replaces nil lists
// and maps by empty ones, as in a node's status.
func (b *Backend) Describe(s *types.Status) {
	g, snaps := b.withDrops(b.Client().Status()), b.Client().Store().Networks()
	s.NodeID, s.Hostname = g.ID, g.Hostname
	s.Role, s.State = "guest", "active"
	switch {
	case g.Ended:
		s.State, s.Error = "error", fmt.Sprint(g.Err)
	case g.Manager == "":
		s.State = "pending"
	}
	s.Managers = nonNil(g.Managers)
	s.Proxies = b.States()
	s.Warnings = append(b.warnings(g), s.Warnings...)
	s.Guest = &types.GuestStatus{
		Invitation: g.Invitation, InvitationID: g.InvitationID, ExpiresAt: g.ExpiresAt, Networks: nonNil(g.Networks), Replace: g.Replace, Allow: g.Allow,
		Manager: g.Manager, Link: Link(g), Services: b.reachable(snaps),
	}
	s.Networks = make([]types.NetworkState, len(snaps))
	for i, snap := range snaps {
		s.Networks[i] = networkState(snap)
	}
	s.Peers = nonNil(s.Peers)
	s.Ports = nonNil(s.Ports)
	s.Published = nonNil(s.Published)
	s.Services = nonNil(s.Services)
	s.Sidecars = b.SidecarStates()
	if s.Drops == nil {
		s.Drops = make(map[string]uint64)
	}
}

// AddCounters fills in a guest's ID, its link and its warnings.
func (b *Backend) AddCounters(c *types.Counters) {
	g := b.Client().Status()
	link := Link(b.withDrops(g))
	if g.Manager == "" {
		link.Path = ""
	}
	c.NodeID, c.Link, c.Warnings = g.ID, &link, b.warnings(g)
}

// withDrops adds the drops of the stacks and proxies to those of the link.
func (b *Backend) withDrops(g guest.Status) guest.Status {
	maps.Copy(g.Stats.Drops, b.link().stacks.Drops())
	ofProxies, _ := b.drops.Counts()
	maps.Copy(g.Stats.Drops, ofProxies)
	return g
}

func nonNil[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// Link describes a guest's connection to its manager.
func Link(g guest.Status) types.GuestLink {
	link := types.GuestLink{
		Path: "tls", RoundTrip: g.RoundTrip.Seconds(), Drops: g.Stats.Drops,
		RxPackets: g.Stats.RxPackets, RxBytes: g.Stats.RxBytes, TxPackets: g.Stats.TxPackets, TxBytes: g.Stats.TxBytes,
	}
	if g.UDP {
		link.Path = "udp"
	}
	return link
}

func networkState(snap *directory.Snapshot) types.NetworkState {
	state := types.NetworkState{
		ID: snap.ID, Name: snap.Name, MTU: snap.MTU, Encrypted: snap.Encrypted,
		Subnets: []netip.Prefix{}, Endpoints: snap.Endpoints.Len(),
	}
	for _, subnet := range snap.Subnets {
		state.Subnets = append(state.Subnets, subnet.Prefix)
	}
	return state
}

// warnings returns what is wrong with a guest now.
func (b *Backend) warnings(g guest.Status) (list []types.Warning) {
	add := func(code, cause, remedy string) {
		list = append(list, types.Warning{Code: code, Level: types.LevelError, Cause: cause, Remedy: remedy})
	}
	renew := `Ask for a new invitation, and run "ovnd up --join TOKEN"`
	if file := b.options.TokenFile; file != nil {
		renew = "Put a new invitation into " + file.Path + ": the guest watches that file"
	}
	switch {
	case g.Ended:
		cause, _, _ := strings.Cut(sentence(g.Err), ". Ask ") // the error has a shorter remedy
		add(types.WarnAccessEnded, cause, renew)
	case g.Forgotten:
		add(types.WarnAccessEnded, "The manager does not know the invitation, so it has probably started a new swarm", renew)
	case g.Manager == "":
		if httpconnect.Refusal() != nil {
			add(types.WarnProxyPassword, "The proxy refuses the password", `Correct HTTPS_PROXY and run "ovnd up" again`)
		}
		add(types.WarnNoManager, sentence(g.Err), `The guest connects again by itself. Check that a manager runs and that this network lets the `+
			`connection out (a login page? HTTPS_PROXY?). If the manager has moved: "ovnd up --join TOKEN HOST:PORT"`)
	case g.NoLeader:
		list = append(list, types.Warning{
			Code: types.WarnNoLeader, Level: types.LevelWarning,
			Cause:  fmt.Sprintf("The manager at %s has no leader: the managers are electing one, or too few of them answer. Meanwhile new addresses are refused and services may be missing", g.Manager),
			Remedy: "The guest moves by itself when it reaches a manager that has a leader. If this lasts, tell the swarm's administrator",
		})
	}
	if g.BadLink != "" {
		list = append(list, types.Warning{
			Code: types.WarnBadLink, Level: types.LevelWarning,
			Cause: fmt.Sprintf("The link to the manager at %s %s, so connections are slow or stall", g.Manager, g.BadLink),
			Remedy: `Check the network between them ("ping" shows loss and delay), or run the sidecar nearer to a manager. ` +
				"It moves by itself if another manager has a good link, unless the swarm has nodes of Docker",
		})
	}
	list = append(list, b.sidecarWarnings()...)
	if err := b.refusal.Load(); err != nil {
		list = append(list, types.Warning{
			Code: types.WarnTokenFile, Level: types.LevelWarning,
			Cause:  "The new invitation in the token file does not work for this guest: " + strings.ReplaceAll((*err).Error(), "\n", "; "),
			Remedy: "Put a valid invitation into " + b.options.TokenFile.Path + ". Until then the guest keeps its old one",
		})
	}
	return list
}

// sentence returns an error's text as one line that begins with a capital.
func sentence(err error) string {
	text := []rune(strings.TrimSuffix(strings.ReplaceAll(fmt.Sprint(err), "\n", "; "), "."))
	if len(text) > 0 {
		text[0] = unicode.ToUpper(text[0])
	}
	return string(text)
}

// Services implements [apicore.ServiceBackend].
func (b *Backend) Services(ctx context.Context, terms []string) ([]types.ReachableService, error) {
	snaps, err := b.networks(terms).Snapshots(ctx)
	list := b.reachable(snaps)
	markHomes(list, directory.Search{Networks: snaps, IsDefault: len(terms) == 0})
	return list, err
}

// markHomes sets [types.ReachableService.Homes] for the services of a search's networks.
func markHomes(services []types.ReachableService, search directory.Search) {
	for i := range services {
		s := &services[i]
		snap := search.Networks[slices.IndexFunc(search.Networks, func(n *directory.Snapshot) bool { return n.Name == s.Network })]
		for _, name := range append([]string{s.Name}, s.Aliases...) {
			name = strings.ToLower(name)
			if home := snap.Homes.Of(name, snap, search); home != s.Network {
				if s.Homes == nil {
					s.Homes = make(map[string]string)
				}
				s.Homes[name] = home
			}
		}
	}
}

// reachable lists the services of networks.
func (b *Backend) reachable(snaps []*directory.Snapshot) []types.ReachableService {
	list := []types.ReachableService{}
	for _, snap := range snaps {
		tasks := make(map[string]int)
		for _, s := range snap.Services.All() {
			tasks[s.Name] += len(s.Backends)
		}
		for _, s := range b.Client().Services(snap.ID) {
			ports := make([]string, len(s.Ports))
			for i, p := range s.Ports {
				ports[i] = fmt.Sprintf("%d/%s", p.Target, p.Protocol)
			}
			list = append(list, types.ReachableService{
				Name: s.Name, Network: snap.Name, Aliases: slices.Clone(s.Aliases), VIP: s.VIP, Ports: ports, Tasks: tasks[s.Name],
			})
		}
	}
	return list
}
