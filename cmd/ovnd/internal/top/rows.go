package top

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/api/types"
	dropcount "github.com/ovnd/ovnd/dataplane/drops"
)

// A section groups the rows of one kind.
type section int

const (
	nodes section = iota
	networks
	services
	tasks
	guests
	drops
	numSections
)

var sectionNames = [numSections]string{"NODES", "NETWORKS", "SERVICES", "TASKS", "GUESTS", "DROPS"}

// A row is one line of the table: an object and its traffic per second.
type row struct {
	section       section
	name, network string
	service       string // of a task
	in, out       float64
	packets       float64 // in both directions
	dropped       float64
	total         uint64 // of drops: since the node's start
	connections   int    // -1: not counted
	roundTrip     time.Duration
}

// A rater computes rates from two readings of the counters.
type rater struct {
	seconds float64 // between the readings; 0: there is only one
}

func newRater(before, after *types.Counters) rater {
	if before == nil || !before.StartedAt.Equal(after.StartedAt) {
		return rater{} // the node has started again: its counters began at 0
	}
	return rater{after.Time.Sub(before.Time).Seconds()}
}

func (r rater) rate(before, after uint64) float64 {
	if r.seconds <= 0 || after < before {
		return 0
	}
	return float64(after-before) / r.seconds
}

// traffic sets the rates of a row.
func (r rater) traffic(to *row, before, after types.Traffic) {
	to.in = r.rate(before.RxBytes, after.RxBytes)
	to.out = r.rate(before.TxBytes, after.TxBytes)
	to.packets = r.rate(before.RxPackets+before.TxPackets, after.RxPackets+after.TxPackets)
}

// index returns the elements of a list by key.
func index[T any](list []T, key func(*T) string) map[string]T {
	m := make(map[string]T, len(list))
	for i := range list {
		m[key(&list[i])] = list[i]
	}
	return m
}

// ownRows returns the rows of one node: its totals, its peers, and then the other sections. before is the previous reading, or
// nil.
func ownRows(before, after *types.Counters) []row {
	r := newRater(before, after)
	if before == nil {
		before = &types.Counters{}
	}
	list := nodeRows(r, before, after)
	list = append(list, networkRows(r, before, after)...)
	list = append(list, serviceRows(r, before, after)...)
	list = append(list, taskRows(r, before, after)...)
	list = append(list, guestRows(r, before, after)...)
	for reason, n := range after.Drops {
		list = append(list, row{section: drops, name: reason, dropped: r.rate(before.Drops[reason], n), total: n, connections: -1})
	}
	return list
}

func nodeRows(r rater, before, after *types.Counters) []row {
	wire := func(c *types.Counters) (t types.Traffic) {
		for _, n := range c.Networks {
			t.RxBytes += n.Wire.RxBytes
			t.TxBytes += n.Wire.TxBytes
			t.RxPackets += n.Wire.RxPackets
			t.TxPackets += n.Wire.TxPackets
		}
		return t
	}
	own := row{section: nodes, name: after.Hostname + " (this node)", dropped: r.rate(dropcount.Total(before.Drops), dropcount.Total(after.Drops))}
	for _, s := range after.Services {
		own.connections += s.Connections
	}
	r.traffic(&own, wire(before), wire(after))
	if link := after.Link; link != nil { // it also carries the packets of proxies
		was := cmp.Or(before.Link, link)
		own.name = after.Hostname + " (this guest, " + cmp.Or(link.Path, "not connected") + ")"
		own.roundTrip = seconds(link.RoundTrip)
		own.dropped += r.rate(dropcount.Total(was.Drops), dropcount.Total(link.Drops))
		r.traffic(&own, was.Traffic, link.Traffic)
	}
	list := make([]row, 0, 1+len(after.Peers))
	list = append(list, own)
	old := index(before.Peers, func(p *types.PeerCounters) string { return p.IP.String() })
	for _, p := range after.Peers {
		next := row{
			section: nodes, name: nodeName(&p), network: strings.Join(p.Networks, ","),
			connections: -1, roundTrip: seconds(p.RoundTrip),
		}
		r.traffic(&next, old[p.IP.String()].Traffic, p.Traffic)
		list = append(list, next)
	}
	return list
}

// nodeName returns the host name of another node and its address or, if NAT lies between, the path
// to it.
func nodeName(p *types.PeerCounters) string {
	switch {
	case p.Path == "":
		return strings.TrimSpace(p.Hostname + " " + p.IP.String())
	case p.Hostname == "":
		return p.NodeID + " (" + p.Path + ")"
	}
	return p.Hostname + " (" + p.Path + ")"
}

func networkRows(r rater, before, after *types.Counters) (list []row) {
	old := index(before.Networks, func(n *types.NetworkCounters) string { return n.ID })
	for _, n := range after.Networks {
		next := row{
			section: networks, name: n.Name, network: n.Name, connections: n.Connections,
			dropped: r.rate(dropcount.Total(old[n.ID].Drops), dropcount.Total(n.Drops)),
		}
		r.traffic(&next, old[n.ID].Traffic, n.Traffic)
		list = append(list, next)
	}
	return list
}

func serviceRows(r rater, before, after *types.Counters) (list []row) {
	key := func(s *types.ServiceCounters) string { return s.ID + " " + s.Network }
	old := index(before.Services, key)
	for _, s := range after.Services {
		next := row{
			section: services, name: s.Name, network: s.Network, service: s.Name,
			connections: s.Connections, roundTrip: seconds(s.RoundTrip),
		}
		r.traffic(&next, old[key(&s)].Traffic, s.Traffic)
		list = append(list, next)
	}
	return list
}

func taskRows(r rater, before, after *types.Counters) (list []row) {
	old := index(before.Tasks, func(t *types.TaskCounters) string { return t.ID })
	for _, t := range after.Tasks {
		next := row{
			section: tasks, name: strings.TrimSuffix(t.Name, "."+t.TaskID), service: t.Service, connections: t.Connections,
		}
		var names []string
		var was, now uint64
		for _, n := range t.Networks {
			if n.ID != n.Name { // not the gateway bridge, on which all are
				names = append(names, n.Name)
			}
			now += dropcount.Total(n.Drops)
		}
		for _, n := range old[t.ID].Networks {
			was += dropcount.Total(n.Drops)
		}
		next.network, next.dropped = strings.Join(names, ","), r.rate(was, now)
		r.traffic(&next, old[t.ID].Traffic, t.Traffic)
		list = append(list, next)
	}
	return list
}

// guestRows returns the guests that are connected to this manager.
func guestRows(r rater, before, after *types.Counters) (list []row) {
	if after.Guests == nil {
		return nil
	}
	old := index(cmp.Or(before.Guests, &types.GuestCounters{}).Connected, func(g *types.Guest) string { return g.ID })
	for _, g := range after.Guests.Connected {
		was, link := cmp.Or(old[g.ID].Link, &types.GuestLink{}), cmp.Or(g.Link, &types.GuestLink{})
		next := row{
			section: guests, name: g.Name + " (" + g.Invitation + ", " + link.Path + ")", network: strings.Join(g.Networks, ","),
			connections: -1, dropped: r.rate(dropcount.Total(was.Drops), dropcount.Total(link.Drops)),
		}
		r.traffic(&next, was.Traffic, link.Traffic)
		list = append(list, next)
	}
	return list
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// A Filter chooses rows. The zero value chooses all.
type Filter struct {
	Network, Service string // names; empty: all
	text             string // typed by the user: a part of the name, network or service
}

func (f *Filter) chooses(r *row) bool {
	if f.Network != "" && r.section != drops && !slices.Contains(strings.Split(r.network, ","), f.Network) {
		return false
	}
	hasService := r.section == services || r.section == tasks
	if f.Service != "" && hasService && r.service != f.Service {
		return false
	}
	return f.text == "" || strings.Contains(strings.ToLower(r.name+" "+r.network+" "+r.service), strings.ToLower(f.text))
}

// orders are the accepted values of --sort.
var orders = []string{"traffic", "name", "in", "out", "packets", "open", "rtt", "drops"}

// sortRows sorts by one of orders: names from A to Z, numbers in descending order.
func sortRows(list []row, order string) {
	value := func(r *row) float64 {
		switch order {
		case "in":
			return r.in
		case "out":
			return r.out
		case "packets":
			return r.packets
		case "open":
			return float64(r.connections)
		case "rtt":
			return float64(r.roundTrip)
		case "drops":
			return r.dropped
		case "name":
			return 0
		}
		return r.in + r.out
	}
	slices.SortStableFunc(list, func(a, b row) int {
		order := cmp.Or(cmp.Compare(a.section, b.section), cmp.Compare(value(&b), value(&a)))
		if a.section == drops {
			order = cmp.Or(order, cmp.Compare(b.dropped, a.dropped))
		}
		return cmp.Or(order, cmp.Compare(a.name, b.name), cmp.Compare(a.network, b.network))
	})
}

// CheckOrder returns an error if s is not one of [Orders].
func CheckOrder(s string) error {
	if !slices.Contains(orders, s) {
		return fmt.Errorf("--sort: %q is not one of %s", s, strings.Join(orders, ", "))
	}
	return nil
}

// Orders returns the columns by which the table can be sorted.
func Orders() []string { return slices.Clone(orders) }
