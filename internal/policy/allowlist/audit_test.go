package allowlist

import (
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// zone has names that share addresses, private ones, and several for one name.
var zone = map[string][]string{
	"a.test": {"192.0.2.1"}, "b.test": {"192.0.2.1", "192.0.2.2"}, "www.corp.test": {"192.0.2.3"},
	"db.corp.test": {"10.0.0.1"}, "both.corp.test": {"192.0.2.4", "10.0.0.2"},
}

var (
	someNames = []string{"a.test", "b.test", "www.corp.test", "db.corp.test", "both.corp.test"}
	someAddrs = []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5", "10.0.0.1", "10.0.0.2"}
)

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// An event is a DNS question, a connection, or else an upgrade of the node.
type event struct {
	question string
	protocol uint8
	to       netip.AddrPort
	tlsName  string
}

func randomEvents(r *rand.Rand) []event {
	events := make([]event, 4+r.IntN(12))
	for i := range events {
		e := &events[i]
		switch r.IntN(8) {
		case 0:
		case 1, 2, 3:
			e.question = pick(r, someNames...)
		default:
			e.protocol = pick[uint8](r, encap.ProtocolTCP, encap.ProtocolTCP, encap.ProtocolTCP, encap.ProtocolICMP)
			e.to = netip.AddrPortFrom(netip.MustParseAddr(pick(r, someAddrs...)), 0)
		}
		if e.protocol == encap.ProtocolTCP {
			e.to = netip.AddrPortFrom(e.to.Addr(), pick[uint16](r, 443, 443, 8200))
			e.tlsName = pick(r, "", pick(r, someNames...), "vault.test")
		}
	}
	return events
}

func randomList(r *rand.Rand) string {
	hosts := slices.Concat(someNames, []string{"*", "*.test", "*.corp.test", "vault.test", "192.0.2.1", "192.0.2.0/30", "10.0.0.0/8"})
	entries := make([]string, r.IntN(6))
	for i := range entries {
		entries[i] = pick(r, hosts...) + pick(r, "", "", ":8200", ":all")
	}
	return strings.Join(entries, ",")
}

// A metered task has a real guard, meter and flow log. Its lookups are in a file, as on a node.
type meteredTask struct {
	t     *testing.T
	dir   string
	log   *flowlog.Log
	guard *Guard
	table *Table
	meter *flowlog.Meter
}

// newMeteredTask returns a task that has had some events without a list, and now has one.
func newMeteredTask(t *testing.T, before []event, egress policy.Egress) *meteredTask {
	m := &meteredTask{t: t, dir: t.TempDir()}
	m.log = flowlog.New(m.dir, 0)
	m.start(policy.Egress{})
	for _, e := range before {
		m.do(e)
	}
	m.set(egress)
	return m
}

func (m *meteredTask) set(egress policy.Egress) {
	if err := m.guard.Set(egress); err != nil {
		m.t.Fatal(err)
	}
}

// start does what a node's process does for a task.
func (m *meteredTask) start(egress policy.Egress) {
	owner := &flowlog.Owner{Identity: func() flowlog.Identity { return flowlog.ServiceIdentity("api") }}
	m.guard = NewGuard(Config{Owner: owner, Log: m.log, File: filepath.Join(m.dir, "lookups", "id"), Warn: func(err error) { m.t.Error(err) }})
	m.set(egress)
	m.guard.Save()
	m.table = new(Table)
	m.meter = flowlog.NewMeter(m.log, &flowlog.PortNamer{
		Owner: owner, Addr: task, Store: directory.NewStore(),
		Forbids: func(_ string, f flowtrack.Flow) bool { return m.table.Denies(f) },
		Leaves:  func(uint8, netip.AddrPort) bool { return true },
	})
	m.table.Add(task, m.guard, m.meter)
}

// do reports whether an event is denied.
func (m *meteredTask) do(e event) (denied bool) {
	switch {
	case e.protocol != 0:
		return !m.connect(e)
	case e.question == "":
		m.meter.Close()
		m.start(m.guard.Egress())
		return false
	}
	answer := directory.DNSAnswer{Name: e.question, Result: directory.DNSDenied}
	if m.guard.Permits(e.question) {
		answer.Result = directory.DNSFound
		for _, addr := range zone[e.question] {
			answer.Addrs = append(answer.Addrs, netip.MustParseAddr(addr))
		}
	}
	m.guard.Answered(answer)
	return answer.Result == directory.DNSDenied
}

// connect does what the switch and the gateway do.
func (m *meteredTask) connect(e event) (allowed bool) {
	const syn, ack, rst = encap.TCPFlagSYN, encap.TCPFlagACK, encap.TCPFlagRST
	pass, from := new(Pass), netip.AddrPortFrom(task, 40000)
	if e.protocol != encap.ProtocolTCP {
		return m.table.Admit(pass, e.protocol, from, e.to)
	}
	m.meter.Out(encap.NewTCPSegment(from, e.to, syn, 1, 0, 1000))
	defer m.meter.In(encap.NewTCPSegment(e.to, from, rst|ack, 2, 2, 0))
	if !m.table.Admit(pass, e.protocol, from, e.to) {
		return false
	}
	m.meter.In(encap.NewTCPSegment(e.to, from, syn|ack, 1, 2, 1000))
	return pass.AdmitHello(e.tlsName, true)
}

// flows returns what a manager shows for the task's current list.
func (m *meteredTask) flows() []types.Flow {
	r, err := m.log.Query(m.t.Context(), flowlog.Filter{})
	if err != nil {
		m.t.Fatal(err)
	}
	flows, egress := flowrows.Of(r.Rows), m.guard.Egress()
	for i := range flows {
		if flowrows.ApplyList(&flows[i], egress.Parsed(), egress.Audited) {
			m.t.Errorf("%+v has no decision", flows[i])
		}
	}
	return flows
}

// reported returns whether the log has one more denial after an event, and the entries that it misses for that.
func (m *meteredTask) reported(e event) (denied bool, missing []string) {
	cursor := m.log.After(0, flowlog.Filter{}).Cursor
	if m.do(e) && m.guard.Egress().Audited {
		m.t.Errorf("the audit denies %+v", e)
	}
	for _, f := range flowrows.Of(m.log.After(cursor, flowlog.Filter{}).Rows) {
		own := f.WouldDeny
		flowrows.ApplyList(&f, m.guard.Egress().Parsed(), true)
		if f.WouldDeny != own {
			m.t.Errorf("a manager changes the node's decision about %+v", f)
		}
		denied, missing = denied || own, append(missing, f.Missing...)
	}
	return denied, missing
}

const auditSeeds = 150

// For random traffic, lists and upgrades, enforcing denies an event exactly if the audit reports it, and the
// missing entries allow it. The list may be enforced at any moment, so it is for each event.
func TestAuditReportsWhatEnforcingDenies(t *testing.T) {
	outcomes := make(map[bool]int)
	for seed := range uint64(auditSeeds) {
		r := rand.New(rand.NewPCG(seed, 0))
		before, events, hosts := randomEvents(r), randomEvents(r), randomList(r)
		audit := policy.Egress{Limited: true, Hosts: hosts, Audited: true}
		m := newMeteredTask(t, before, audit)
		for _, e := range events {
			m.set(policy.Egress{Limited: true, Hosts: hosts})
			denied := m.do(e)
			m.set(audit)
			reported, missing := m.reported(e)
			m.set(policy.Egress{Limited: true, Hosts: hosts + "," + strings.Join(missing, ",")})
			if reported != denied || m.do(e) {
				t.Fatalf("seed %d, list %q, %+v: denied %v, reported %v, missing %q", seed, hosts, e, denied, reported, missing)
			}
			m.set(audit)
			outcomes[denied]++
		}
	}
	if min(outcomes[true], outcomes[false]) < auditSeeds {
		t.Errorf("the events are one-sided: %v", outcomes)
	}
}

// The list that is suggested from the files of the log denies nothing that was seen, in the same task or in a new one.
func TestSuggestedListDeniesNothing(t *testing.T) {
	for seed := range uint64(auditSeeds) {
		r := rand.New(rand.NewPCG(seed, 1))
		before, events := randomEvents(r), randomEvents(r)
		egress := pick(r, policy.Egress{}, policy.Egress{Limited: true, Hosts: randomList(r), Audited: true})
		m := newMeteredTask(t, before, egress)
		for _, e := range events {
			m.do(e)
		}
		if err := m.log.Save(); err != nil {
			t.Fatal(err)
		}
		var missing []string
		for _, f := range m.flows() {
			missing = append(missing, policy.EntriesFor(egress.Parsed().Lacking(flowrows.Needs(&f)))...)
		}
		suggested := policy.Egress{Limited: true, Hosts: egress.Hosts + "," + strings.Join(policy.Shorten(missing), ",")}
		m.set(suggested)
		for name, task := range map[string]*meteredTask{"same": m, "new": newMeteredTask(t, nil, suggested)} {
			if i := slices.IndexFunc(slices.Concat(before, events), task.do); i >= 0 {
				t.Fatalf("seed %d: %q denies event %d in the %s task: %v", seed, suggested.Hosts, i, name, slices.Concat(before, events))
			}
		}
	}
}
