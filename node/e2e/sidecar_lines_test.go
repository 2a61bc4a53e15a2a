package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// dropAt makes a host drop the packets that match a rule of nft, until mend is called.
func dropAt(t *testing.T, host *lab.Host, rule string) (mend func()) {
	host.Nft(t, "table inet line { chain in { type filter hook input priority 0; "+rule+" drop; }; }", "-f", "-")
	return func() { host.Nft(t, "", "delete", "table", "inet", "line") }
}

func hasBadLink(pod *node) bool {
	return slices.ContainsFunc(pod.status().Warnings, func(w types.Warning) bool { return w.Code == types.WarnBadLink })
}

// TestSidecarsAvoidALossyLine loses packets in one direction at a time, which the kernel counts in different ways.
func TestSidecarsAvoidALossyLine(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const quarter = " numgen random mod 4 == 0"
	d := newDeployment(t, ovndPath, 3)
	d.program = smallProgram(t)
	d.startPods(1)
	d.waitServing()
	pod, cut := d.pods[0], d.pool()
	manager := func() string { return strings.TrimSuffix(pod.status().Guest.Manager, ":2377") }
	patient := eventually.Within(2 * time.Minute)

	mend := dropAt(t, d.host, "iifname ens3"+quarter)
	patient.True(t, "the sidecar warns", func() bool { return hasBadLink(pod) })
	mend()
	patient.True(t, "the warning ends", func() bool { return manager() != "" && !hasBadLink(pod) })

	bad := manager()
	i := slices.IndexFunc(d.managers, func(m *node) bool { return m.addr == bad })
	dropAt(t, d.managers[i].host, fmt.Sprint("ip saddr 10.200.0.2", quarter))
	patient.True(t, "the sidecar leaves", func() bool { return !slices.Contains([]string{"", bad}, manager()) })
	if eventually.Within(45 * time.Second).Holds(func() bool { return manager() == bad || hasBadLink(pod) }) {
		t.Errorf("the sidecar is at %s, with the warnings %v; the line to %s is bad", manager(), pod.status().Warnings, bad)
	}
	d.wantNoneCut(cut)
}

func TestSidecarWarnsOfItsOnlyLine(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	l := lab.New(t)
	m, pod := newNode(t, l.Host("server"), "server", "198.51.100.1"), newNode(t, l.Host("pod"), "pod", "")
	line := l.ImpairedVeth(1500,
		lab.End{Host: m.host, Name: "wan", Addrs: []string{"198.51.100.1/24"}},
		lab.End{Host: pod.host, Name: "wan", Addrs: []string{"198.51.100.2/24"}}, lab.Impairment{})
	m.up().must("network", "create", "net")
	m.must("service", "create", "-d", "--sidecar", "--name", "web", "--network", "net")
	pod.exe = smallProgram(t)
	pod.start("up", "--foreground", "--ephemeral", "--service", "web=3000", "--join", m.must("invite", "create", "-q", "pods", "--network", "net", "--service", "web"))
	pod.waitReady()
	patient := eventually.Within(3 * time.Minute)
	for _, how := range []lab.Impairment{{Delay: 110 * time.Millisecond}, {Loss: 0.1}} {
		line.Set(how, 1)
		warns := timed(func() { patient.True(t, "the sidecar warns of "+how.String(), func() bool { return hasBadLink(pod) }) })
		t.Log(pod.status().Warnings)
		line.Set(lab.Impairment{}, 1)
		ends := timed(func() {
			patient.True(t, "the warning ends", func() bool { return len(pod.status().Warnings) == 0 })
		})
		t.Logf("%v: the warning comes after %v, and ends after %v", how, warns, ends)
	}
}
