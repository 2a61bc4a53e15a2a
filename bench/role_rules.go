package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"syscall"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// The services of the source and of the sink, and one that no rule lists. Their names are also their IDs.
const (
	clientService   = "client"
	serverService   = "server"
	strangerService = "stranger"
)

var (
	innerStranger = netip.MustParseAddr("10.10.0.4")
	innerOthers   = netip.MustParseAddr("10.10.1.0") // the first task of the services that send nothing
)

// A rulesSpec gives the sink's service rules. It is the [access.Store] of a swarm that does not change.
type rulesSpec struct {
	Services int `json:"services"` // that have rules, with the sink's
	Rules    int `json:"rules"`    // of each
}

// buildRules and buildManyRules are buildOvnd with rules for the sink on host b.
func (p *plane) buildRules() error     { return p.withRules(&rulesSpec{Services: 1, Rules: 1}) }
func (p *plane) buildManyRules() error { return p.withRules(&rulesSpec{Services: 1000, Rules: 10}) }

func (p *plane) withRules(rules *rulesSpec) error {
	stranger := p.lab.Host("stranger")
	p.ends[0].others = []*lab.Host{stranger}
	err := p.startSwitches(encap.InnerMTU(p.setup.mtu, p.setup.ipv6), func(side int, spec *switchSpec) {
		spec.Endpoints = append(spec.Endpoints, switchEndpoint{Addr: innerStranger, VTEP: p.setup.under()[0], Local: side == 0})
		if side == 1 {
			spec.Rules = rules
		}
	})
	if err != nil {
		return err
	}
	p.reachInside()
	return p.checkRefused(stranger)
}

// checkRefused returns an error unless the rules refuse a host's connection to an open port of b.
func (p *plane) checkRefused(from *lab.Host) error {
	var l net.Listener
	err := p.ends[1].host.Do(func() (err error) {
		l, err = net.Listen("tcp", netip.AddrPortFrom(inner[1], 0).String())
		return err
	})
	if err != nil {
		return err
	}
	defer l.Close()
	return from.Do(func() error {
		conn, err := net.DialTimeout("tcp", l.Addr().String(), childTimeout)
		switch {
		case err == nil:
			_ = conn.Close()
			return errors.New("the rules are not in force: a service that they do not list has connected")
		case errors.Is(err, syscall.ECONNREFUSED):
			return nil
		}
		return fmt.Errorf("the rules did not refuse a service that they do not list: %w", err)
	})
}

// enforce gives the sink's port its rules as a manager does, and keeps them current until ctx ends.
func (s *rulesSpec) enforce(ctx context.Context, sw *dataplane.Switch, snap *directory.Snapshot) error {
	networks, log := directory.NewStore(), slog.New(slog.DiscardHandler)
	networks.Publish(snap)
	enforcer := access.NewEnforcer(sw, networks, "", func() {}, log)
	feed := access.NewFeed(s, nil, func(string) bool { return false })
	go feed.Run(ctx)
	go access.NewSubscriber(enforcer, feed, func() []string { return nil }, log).Run(ctx)
	go enforcer.Run(ctx)
	enforcer.Protect(snap.ID, inner[1], access.Service{ID: serverService, HadRules: true})
	return enforcer.Await(ctx, serverService, s.labels(0))
}

// StoreVersion implements [access.Store].
func (*rulesSpec) StoreVersion() (index uint64, leader, ok bool) { return 1, true, true }

// FollowPolicy implements [access.Store].
func (s *rulesSpec) FollowPolicy(ctx context.Context, report func(*policy.Change)) {
	state := policy.State{Services: make(map[string]*policy.Service), Owners: make(map[string]*policy.Owner)}
	add := func(name string, addr netip.Addr, labels map[string]string) {
		state.Services[name] = policy.NewService(name, labels)
		state.Owners[name] = &policy.Owner{Kind: policy.KindTask, ServiceID: name, Addrs: map[string]netip.Addr{benchNetwork: addr}}
	}
	add(clientService, inner[0], nil)
	add(strangerService, innerStranger, nil)
	add(serverService, inner[1], s.labels(0))
	for i, addr := 1, innerOthers; i < s.Services; i, addr = i+1, addr.Next() {
		add(otherService(i), addr, s.labels(i))
	}
	report(&policy.Change{Reset: true, State: state})
	<-ctx.Done()
}

// labels returns the rules of the service with a number; the sink's has 0. All cover the sink's ports, and only
// the last one lists the source.
func (s *rulesSpec) labels(number int) map[string]string {
	labels := map[string]string{label.Allow.Key + "all": clientService}
	for i := 1; i < s.Rules; i++ {
		labels[fmt.Sprintf("%s%d-%d", label.Allow, i, iperf3Port)] = otherService(1 + (number+i)%(s.Services-1))
	}
	return labels
}

func otherService(number int) string { return fmt.Sprint("service-", number) }
