package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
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
