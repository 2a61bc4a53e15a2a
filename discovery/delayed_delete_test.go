package discovery

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// The table at the top of delayed_delete.go, for each kind of record, and whether or not a tick comes first.
func TestDelayOfDeletions(t *testing.T) {
	owner, _, _ := trio(t)
	ep := publishedTask(300, func(i int) uint16 { return uint16(1 + i) })
	ep.VTEP, ep.MAC = owner.vtep, encap.EndpointMAC(ep.Addr)
	e, _ := newEntry(&ep, 16)
	all := map[[2]string][]byte{{peerTable, ep.ID}: e.location, {endpointTable, ep.ID}: e.naming, {identityTable, owner.name}: owner.entry(testNet(0).ID)}
	for i, part := range e.parts {
		all[[2]string{partTable, partKey(ep.ID, i)}] = part
	}
	for name, c := range map[string]struct {
		tick, active, failed, announced bool
		delay                           time.Duration
	}{
		"withdrawn":           {active: true},
		"left":                {delay: deleteDelay},
		"left before a tick":  {tick: true, delay: deleteDelay},
		"dead":                {failed: true, delay: deleteDelay / 4},
		"back under its name": {tick: true, active: true},
		"announced again":     {announced: true, delay: deleteDelay},
	} {
		n, now := newTestNetwork(t), time.Now()
		n.setMembers(map[netip.Addr]string{owner.vtep: owner.name})
		for at, value := range all {
			learn(t, n, at[0], at[1], value)
		}
		if c.tick {
			n.noteMembers(nil, func(string) bool { return false }, now)
			n.setMembers(nil)
		}
		for at := range all {
			if delayed := n.delayDelete(at[0], at[1], func(string) bool { return c.active }, map[netip.Addr]bool{owner.vtep: c.failed}, now); delayed != (c.delay > 0) {
				t.Errorf("%s: %s is delayed: %t", name, at[0], delayed)
			}
			n.setMembers(nil)
		}
		confirmed, ends := func(_, _ string) bool { return c.announced }, c.delay > 0 && !c.announced
		if n.expire(now.Add(c.delay-1), confirmed) || n.expire(now.Add(c.delay), confirmed) != ends || (len(n.remote)+len(n.identities) == 0) != ends {
			t.Errorf("%s: after %v, %d endpoints and %d identities are left", name, c.delay, len(n.remote), len(n.identities))
		}
		if n.noteMembers(nil, nil, now.Add(2*deleteDelay)); len(n.departed)+len(n.delayedDeletes)+len(n.delayedIdentities) > 0 {
			t.Errorf("%s: %+v is left", name, n.departedNodes)
		}
	}
}

// Gossip may delete the record of a starting task before it brings the record of the ready one.
func TestEarlyNamesHaveNoGap(t *testing.T) {
	owner, _, _ := trio(t)
	ep := serviceEP(1, 1)
	ep.VTEP, ep.MAC, ep.Naming, ep.Hostname = owner.vtep, encap.EndpointMAC(ep.Addr), directory.NamedAlways, "db-1"
	ready, _ := newEntry(&ep, 16)
	n := newTestNetwork(t)
	n.setMembers(map[netip.Addr]string{owner.vtep: owner.name})
	learn(t, n, peerTable, ep.ID, ready.location)
	learn(t, n, startingTable, ep.ID, ready.naming)
	if !n.delayDelete(startingTable, ep.ID, func(string) bool { return true }, nil, time.Now()) {
		t.Error("the names are deleted at once")
	}
	learn(t, n, endpointTable, ep.ID, ready.naming)
	if r := n.remote[ep.ID]; r.starting != nil || r.naming.ep.Hostname != ep.Hostname {
		t.Errorf("the ready task has the records %+v", r)
	}
}

// The leave of a restarting node can arrive like a failure. Its next run still gets the full delay.
func TestReturnRestoresDelay(t *testing.T) {
	owner, other, _ := trio(t)
	n, now := newTestNetwork(t), time.Now()
	l := newLoop(&Discovery{networks: map[string]*network{n.cfg.ID: n}})
	n.setMembers(map[netip.Addr]string{owner.vtep: owner.name, other.vtep: other.name})
	var events [][]byte
	for i, node := range []*member{owner, other} {
		ep := serviceEP(1, i+1)
		ep.VTEP, ep.MAC = node.vtep, encap.EndpointMAC(ep.Addr)
		e, _ := newEntry(&ep, 16)
		learn(t, n, peerTable, ep.ID, e.location)
		learn(t, n, identityTable, node.name, node.entry(n.cfg.ID))
		events = append(events, fmt.Appendf(nil, `{"Addr":%q}`, node.vtep))
		l.noteNode(networkdb.WatchEvent{Prev: events[i]})
		for table, id := range map[string]string{peerTable: ep.ID, identityTable: node.name} {
			n.delayDelete(table, id, func(string) bool { return false }, l.failed, now)
		}
	}
	l.noteNode(networkdb.WatchEvent{Value: events[0]})

	unconfirmed := func(_, _ string) bool { return false }
	n.expire(now.Add(deleteDelay-1), unconfirmed)
	if _, kept := n.remote[serviceEP(1, 1).ID]; !kept || n.identities[owner.name] == nil || len(n.remote)+len(n.identities) != 2 {
		t.Errorf("the endpoints %v and the identities %v are left, want those of the node that is back", n.remote, n.identities)
	}
	if n.expire(now.Add(deleteDelay), unconfirmed); len(n.remote)+len(n.identities) > 0 {
		t.Error("records that were not announced again outlive the delay")
	}
}
