package faults

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// This file finds out what the ends of a fault mean, before any node applies it.

const (
	// maxRandomSeed keeps the seed that a manager picks short enough to type.
	maxRandomSeed = 1_000_000
	// hostLookupTimeout limits the lookups of all hosts of a fault, and maxHostAddrs the addresses of one.
	hostLookupTimeout = 10 * time.Second
	maxHostAddrs      = 32
)

// A faultView is what the swarm has for the ends of one fault.
type faultView struct {
	services []swarm.Service
	tasks    []swarm.Task
	nodes    []swarm.Node
	networks []network.Network
	// containers are those of this node. Only they can be named without their project.
	containers []model.Container
	fault.Survey
}

// resolve completes a valid request, and refuses a fault that cannot hold.
func (a *faultAPI) resolve(ctx context.Context, req types.FaultRequest, nodes []*faultLease) (*fault.Fault, error) {
	view, err := a.readView(ctx)
	if err != nil {
		return nil, err
	}
	spec := types.Fault{ID: model.NewID(), FaultRequest: req}
	spec.Seed = cmp.Or(spec.Seed, new(rand.Uint64N(maxRandomSeed)))
	spec.From, spec.To = a.local.byContainerID(spec.From), a.local.byContainerID(spec.To)
	f, err := view.findEnds(ctx, spec, nodes)
	if err != nil {
		return nil, err
	}
	spec = f.Fault
	spec.Outside = view.findHosts(ctx, f.Ends[1])
	if f, err = fault.New(spec); err != nil {
		return nil, apicore.Invalid("%v", err)
	}
	return f, view.check(f)
}

// findEnds is like surveyEnds, and replaces the host names of tasks. All other names go first, and only a survey
// finds those of other nodes.
func (s *faultView) findEnds(ctx context.Context, spec types.Fault, nodes []*faultLease) (*fault.Fault, error) {
	f, err := s.surveyEnds(ctx, spec, nodes)
	if err != nil {
		return nil, err
	}
	var errs [2]error
	spec.From, errs[0] = s.byHostname(f.From, f.Ends[0], nil)
	spec.To, errs[1] = s.byHostname(f.To, f.Ends[1], f.Ends[0])
	if err := errors.Join(errs[:]...); err != nil {
		return nil, apicore.Invalid("%v", err)
	}
	if spec.From == f.From && spec.To == f.To {
		return f, nil
	}
	return s.surveyEnds(ctx, spec, nodes)
}

// surveyEnds returns a fault with the stacks of its ends, and asks the nodes about these ends.
func (s *faultView) surveyEnds(ctx context.Context, spec types.Fault, nodes []*faultLease) (*fault.Fault, error) {
	names := s.namesByStack()
	var errs [2]error
	spec.FromStack, errs[0] = stacksOf(spec.From, names)
	spec.ToStack, errs[1] = stacksOf(spec.To, names)
	f, err := fault.New(spec)
	if err := errors.Join(errs[0], errs[1], err); err != nil {
		return nil, apicore.Invalid("%v", err)
	}
	s.Survey = fault.Survey{}
	for i := range s.services {
		s.Parties = append(s.Parties, partiesOf(&s.services[i], s.tasks)...)
	}
	return f, s.survey(ctx, f, nodes)
}

func (a *faultAPI) readView(ctx context.Context) (s *faultView, err error) {
	s = &faultView{containers: a.local.containers.Containers()}
	if s.services, err = a.Swarm.GetServices(swarmbackend.ServiceListOptions{}); err != nil {
		return nil, err
	}
	if s.tasks, err = a.Swarm.GetTasks(swarmbackend.TaskListOptions{}); err != nil {
		return nil, err
	}
	if s.networks, err = a.networks.GetNetworks(ctx); err != nil {
		return nil, err
	}
	if s.nodes, err = a.Swarm.GetNodes(swarmbackend.NodeListOptions{}); err != nil {
		return nil, err
	}
	return s, nil
}

// partiesOf returns a service, and its tasks that run or will run.
func partiesOf(s *swarm.Service, tasks []swarm.Task) []fault.Party {
	p := fault.Party{Name: s.Spec.Name, Service: s.Spec.Name, Published: make(map[uint16]uint16)}
	for _, on := range s.Spec.TaskTemplate.Networks {
		p.Networks = append(p.Networks, on.Target)
	}
	for _, port := range s.Endpoint.Ports {
		if port.PublishedPort != 0 {
			p.Published[uint16(port.PublishedPort)] = uint16(port.TargetPort)
		}
	}
	list := []fault.Party{p}
	for i := range tasks {
		if t := &tasks[i]; t.ServiceID == s.ID && t.DesiredState != swarm.TaskStateRemove {
			p.Name = remote.TaskName(s.Spec.Name, t)
			list = append(list, p)
		}
	}
	return list
}

// namesByStack returns the names of services, tasks and the containers of Compose, by their stack or project, which
// may be "".
func (s *faultView) namesByStack() map[string][]fault.Names {
	names := make(map[string][]fault.Names)
	for i := range s.services {
		stack := s.services[i].Spec.Labels[policy.LabelStack]
		for _, p := range partiesOf(&s.services[i], s.tasks) {
			names[stack] = append(names[stack], p.Names())
		}
	}
	for _, c := range s.containers {
		if service := directory.ComposeServiceOf(c.Labels); service.IsValid() {
			names[service.Project] = append(names[service.Project], partyOf(c).Names())
		}
	}
	return names
}

// stacksOf returns [types.Fault.FromStack] for an end.
func stacksOf(text string, names map[string][]fault.Names) (string, error) {
	end, err := fault.ParseEnd(text)
	stacks := make([]string, len(end))
	for i := 0; i < len(end) && err == nil; i++ {
		stacks[i], err = stackOf(end[i], names)
	}
	return strings.TrimRight(strings.Join(stacks, ","), ","), err
}

// stackOf returns the stack whose services a target names without their prefix, or "". A full name goes first, but a
// pattern with * means both.
func stackOf(t fault.Target, names map[string][]fault.Names) (string, error) {
	var stacks []string
	known := false
	for stack, list := range names {
		short := fault.Target{Pattern: strings.ToLower(stack) + "_" + t.Pattern, IsHost: t.IsHost}
		known = known || slices.ContainsFunc(list, t.Matches)
		if stack != "" && slices.ContainsFunc(list, short.Matches) {
			stacks = append(stacks, stack)
		}
	}
	slices.Sort(stacks)
	switch {
	case known && !t.IsPattern():
	case len(stacks) == 1:
		return stacks[0], nil
	case len(stacks) > 1 && !known:
		return "", fmt.Errorf("%s is in the stacks %s: write its full name, such as %s_%[1]s", t.Pattern, strings.Join(stacks, " and "), stacks[0])
	}
	return "", nil
}

// survey adds what the nodes know.
func (s *faultView) survey(ctx context.Context, f *fault.Fault, nodes []*faultLease) error {
	type answer struct {
		fault.Survey
		from *faultLease
		err  error
	}
	answers := make(chan answer, len(nodes))
	for _, l := range nodes {
		go func() {
			survey, err := l.node.survey(ctx, f)
			answers <- answer{survey, l, err}
		}()
	}
	var failure error
	for range nodes {
		a := <-answers
		s.Parties, s.Hosts = append(s.Parties, a.Parties...), append(s.Hosts, a.Hosts...)
		if a.err != nil {
			failure = cerrdefs.ErrUnavailable.WithMessage(a.from.refusal(a.err).Error())
		}
	}
	return failure
}

// has reports whether a target means a party or a host.
func (s *faultView) has(t fault.Target) bool {
	return t.IsHost || slices.ContainsFunc(s.Parties, func(p fault.Party) bool { return t.Matches(p.Names()) })
}

// findHosts returns the hosts outside in the second end, or nil. A name in the swarm goes first.
func (s *faultView) findHosts(ctx context.Context, end fault.End) *types.FaultOutside {
	ctx, cancel := context.WithTimeout(ctx, hostLookupTimeout)
	defer cancel()
	hosts := make(map[string][]netip.Addr)
	for _, t := range end {
		if s.has(t) || !t.MayBeHost() || s.ownerOfAlias(t) != "" {
			continue
		}
		if t.IsPattern() || slices.Contains(s.Hosts, t.Pattern) {
			hosts[t.Pattern] = nil
		}
		if t.IsPattern() {
			continue
		}
		addrs, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", t.Pattern) // without an address it is not found
		for _, addr := range addrs[:min(len(addrs), maxHostAddrs)] {
			hosts[t.Pattern] = append(hosts[t.Pattern], addr.Unmap())
		}
	}
	if len(hosts) == 0 && !end.HasHost() {
		return nil
	}
	return &types.FaultOutside{Hosts: hosts}
}

// ownerOfAlias returns the service that has a target's name as an alias, or "".
func (s *faultView) ownerOfAlias(t fault.Target) string {
	isTarget := func(alias string) bool { return strings.EqualFold(alias, t.Pattern) }
	for i := range s.services {
		for _, on := range s.services[i].Spec.TaskTemplate.Networks {
			if slices.ContainsFunc(on.Aliases, isTarget) {
				return s.services[i].Spec.Name
			}
		}
	}
	return ""
}

// check refuses a fault that cannot hold.
func (s *faultView) check(f *fault.Fault) error {
	if err := s.checkKnown(f); err != nil {
		return err
	}
	for i, end := range f.Ends {
		for _, t := range end {
			if err := cmp.Or(s.checkIsOutside(t), s.checkAttachable(t, f.Ends[1-i])); err != nil {
				return err
			}
		}
	}
	if err := f.Check(s.Parties); err != nil {
		return apicore.Invalid("%v", err)
	}
	return nil
}

// checkKnown refuses a target that means nothing.
func (s *faultView) checkKnown(f *fault.Fault) error {
	for i, end := range f.Ends {
		for _, t := range end {
			if s.has(t) {
				continue
			}
			text := fmt.Sprintf("service %s not found, and no task, command or container has that name", t.Pattern)
			switch owner := s.ownerOfAlias(t); {
			case owner != "":
				text += fmt.Sprintf(". It is an alias: write %s", owner)
			case t.MayBeHost() && i == 0:
				text += ". An outside host has to be the second end (TO)"
			case t.MayBeHost():
				text += ". DNS has no address for it either"
			case strings.ContainsAny(t.Pattern, ".*"):
			case t.Pattern == "test":
				text += `. "test" is the command of "ovnd test": run "ovnd test -c compose.yaml -- ovnd fault …". A service of that name needs a container first`
			case slices.ContainsFunc(s.containers, func(c model.Container) bool { return partyOf(c).Service != "" }):
				text += fmt.Sprintf(`. A service of Compose needs a container first: "ovnd compose create %s"`, t.Pattern)
			}
			return cerrdefs.ErrNotFound.WithMessage(text)
		}
	}
	return nil
}

// checkIsOutside refuses addresses that belong to a network. Packets to them do not pass the gateway.
func (s *faultView) checkIsOutside(t fault.Target) error {
	for _, n := range s.networks {
		for _, pool := range n.IPAM.Config {
			isInside := func(p netip.Prefix) bool { return pool.Subnet.Contains(p.Addr()) && pool.Subnet.Bits() <= p.Bits() }
			if !t.MayBeHost() && slices.ContainsFunc(t.Prefixes, isInside) {
				return apicore.Invalid("%s belongs to network %s, and is not outside: name its service, task or container", t.Pattern, n.Name)
			}
		}
	}
	return nil
}

// checkAttachable refuses a fault between the command of `ovnd test` and a service on whose networks that cannot be.
// The node connects to the published ports of such a service, so the fault would miss them.
func (s *faultView) checkAttachable(t fault.Target, other fault.End) error {
	isService := func(p fault.Party) bool { return p.Service != "" && t.Matches(p.Names()) }
	if t.Pattern != model.TestCommand || slices.ContainsFunc(s.Parties, isService) {
		return nil
	}
	isAttachable := func(on swarm.NetworkAttachmentConfig) bool {
		return slices.ContainsFunc(s.networks, func(n network.Network) bool { return n.ID == on.Target && n.Attachable })
	}
	for i := range s.services {
		service := &s.services[i]
		if len(service.Endpoint.Ports) == 0 || slices.ContainsFunc(service.Spec.TaskTemplate.Networks, isAttachable) {
			continue
		}
		if slices.ContainsFunc(partiesOf(service, s.tasks), func(p fault.Party) bool { return other.Matches(p.Names()) }) {
			return apicore.Invalid("service %s has no attachable network, so the fault would miss its ports at localhost: add the service to an attachable network", service.Spec.Name)
		}
	}
	return nil
}
