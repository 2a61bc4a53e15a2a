package overlay

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// rulesPatience is how long no manager may send the rules before that is a warning.
const rulesPatience = 30 * time.Second

// AcceptRules takes a connection of another node to this manager's swarm port, for [access.Protocol].
func (o *Overlay) AcceptRules(conn net.Conn) {
	if f := o.feed.Load(); f != nil {
		go f.Accept(conn)
	} else {
		_ = conn.Close() // the other node tries again
	}
}

// Rules returns what applies the rules of services to this node's ports.
func (m *Membership) Rules() *access.Enforcer { return m.rules }

// connectRules prepares the way of the rules from the managers to this node, and from this node to others.
func (m *Membership) connectRules() {
	m.feed = access.NewFeed(m.overlay.Swarm, m.TLSConfig, m.sealing.roster.IsRemoved)
	m.subscriber = access.NewSubscriber(m.rules, m.feed, m.managerAddrs, m.log)
}

// managerAddrs returns the addresses at which a worker may reach a manager.
func (m *Membership) managerAddrs() []string {
	control := m.overlay.Swarm
	if !control.HasWorkerRole() {
		return nil
	}
	addrs := m.overlay.Swarm.Remotes()
	if entry := control.Entry(); entry != "" && !slices.Contains(addrs, entry) {
		addrs = append(addrs, entry)
	}
	return addrs
}

// followRules keeps the rules current, and passes them on while this node is a manager, until ctx ends.
func (m *Membership) followRules(ctx context.Context) error {
	m.overlay.feed.Store(m.feed)
	defer m.overlay.feed.CompareAndSwap(m.feed, nil)
	var parts sync.WaitGroup
	defer parts.Wait()
	parts.Go(func() { m.feed.Run(ctx) })
	parts.Go(func() { m.subscriber.Run(ctx) })
	m.rules.Run(ctx)
	return nil
}

// checkRules reports that the node may not have the current rules.
func (h *health) checkRules() {
	rules := h.rules.Health()
	switch {
	case rules.Damaged:
		h.add(types.WarnRulesOutdated, types.LevelError, "The saved rules of services are lost, so tasks on this node accept no connections", "The node needs to reach a manager once")
	case rules.HasRules && rules.Lost != nil && rules.Silence > rulesPatience:
		h.add(types.WarnRulesOutdated, types.LevelWarning, "This node applies the last rules that it got, and refuses newer tasks: "+rules.Lost.Error(),
			"Check that a manager with this version of ovnd runs, and has a quorum")
	}
	if rules.NotSaved != nil {
		h.add(types.WarnRulesOutdated, types.LevelWarning, "The rules of services cannot be saved: "+rules.NotSaved.Error(), "Free space in the state directory")
	}
	if rules.HasRules && h.overlay.Swarm.IsManager() {
		h.checkServiceRules(h.rules.Policy())
	}
}

// checkServiceRules reports the first rules of the swarm that do not do what they say.
func (h *health) checkServiceRules(p *policy.Policy) {
	for _, name := range firstOf(p.Unenforced()) {
		h.add(types.WarnRulesNotEnforced, types.LevelWarning, "Service "+name+" has rules, and a task on a node that cannot enforce them",
			fmt.Sprintf(`Run "ovnd service update %s" on this manager, which moves the task`, name))
	}
	invitations, protected := h.host.InvitationNames(), p.Protected()
	unmatched := make([]string, 0, len(protected))
	for _, s := range protected {
		unmatched = append(unmatched, p.Warnings(s, invitations)...)
	}
	for _, text := range firstOf(unmatched) {
		h.add(types.WarnRuleUnmatched, types.LevelWarning, strings.ToUpper(text[:1])+text[1:], `Correct the label with "ovnd service update --label-add"`)
	}
}

func firstOf(list []string) []string { return list[:min(len(list), maxNamed)] }
